"""Typed values: dataclasses, attrs classes and pydantic models as values of keys and jobs.

Reading order: ``values`` (the entry), ``kinds`` (what a type means), ``converter`` (a writer and a reader for each
type), ``bases`` (subclasses of plain types), ``models`` and ``coercions`` (pydantic),
``misfit`` (the errors), ``unknown_fields`` (what an inferred type would drop).
"""
