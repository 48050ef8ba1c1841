"""The default of a worker's ``value_type``.  Otherwise ``def send(job: Job[Mail])`` would get a dict.

Reading order: ``choice`` (the rules), ``annotation`` (what a function declares), ``search`` (the functions behind one
that declares nothing).

House rule: inference is frozen.  It exists for programs that rely on it, and learns no further shapes of code.
"""
