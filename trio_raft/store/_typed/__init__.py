"""Typed values: dataclasses, attrs classes and pydantic models as values of keys and jobs.

Reading order: ``values`` (the entry), ``annotations`` (what a type means), ``converter`` (cattrs' hooks), ``models``
(pydantic), ``misfit`` (the errors).
"""
