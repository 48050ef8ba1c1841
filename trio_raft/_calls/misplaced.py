"""Names the remedy for ``propose(Counter.add, 1)``, which is how Trio's own functions take a call.

Python would refuse it before the method runs.  So such methods collect ``*misplaced``, only to raise this error.  A
wrapper would cost each correct call another frame.  Type checkers see only the overloads, which lack that parameter.
"""


def misplaced_error(method: str, first: object) -> TypeError:
    """For a call of the method with this name, in which positional arguments follow the command or query."""
    if isinstance(first, type):
        name = first.__qualname__
        return TypeError(f"the arguments of {name} go in its own parentheses: write {method}({name}(...))")
    kind = "query" if method == "query" else "command"
    return TypeError(f"{method} takes one {kind}, which holds its own arguments. Pass any option by name")
