"""A helpful error for the mistake ``propose(Counter.add, 1)``, which is how Trio's own functions take a call.

Python would refuse it before the method runs.  So such methods collect ``*misplaced``, only to raise this error.  A
wrapper would cost each correct call another frame.  Type checkers see only the overloads, which lack that parameter.
"""


def misplaced_error(method: str, first: object) -> TypeError:
    """Build the error for a call of ``method`` with positional arguments after ``first``, the command or query."""
    if isinstance(first, type):
        name = first.__qualname__
        return TypeError(f"the arguments of {name} go in its own parentheses: write {method}({name}(...))")
    kind = "query" if method == "query" else "command"
    return TypeError(f"{method} takes one {kind}, which holds its own arguments. Pass any option by name")
