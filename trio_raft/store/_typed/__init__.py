"""Typed values: dataclasses, attrs classes and pydantic models as values of keys and jobs.

A *plain* value has only JSON's types and bytes.  A *kind* is a normalised type annotation, and a *record* a class with
fields.

Reading order: ``values`` (the entry point), ``kinds`` (what a type means), ``converter`` (a writer and a reader for
each type), ``bases`` (subclasses of plain types), ``models`` and ``coercions`` (pydantic),
``misfit`` (the errors).
"""
