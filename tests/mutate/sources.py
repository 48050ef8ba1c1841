"""The statements in the functions of a source file, and how to run those functions with other code."""

import ast
import gc
import importlib
from collections import Counter
from pathlib import Path
from types import CodeType, FunctionType

FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


class Source:
    def __init__(self, path):
        self.path = path
        self.text = Path(path).read_text()
        self.module = importlib.import_module(path.removesuffix(".py").removesuffix("/__init__").replace("/", "."))
        self.statements = statements_of(ast.parse(self.text), path)

    def statement_at(self, line):
        """The name of the innermost statement, or None outside of the functions."""
        around = [name for name, node in self.statements.items() if node.lineno <= line <= node.end_lineno]
        return around[-1] if around else None


def statements_of(tree, path):
    """By names that outlast a change elsewhere in the file.  A statement comes before those in it."""
    found = {}
    repeats = Counter()
    for function, definition in functions_in(tree):
        for node in ast.walk(definition):
            if isinstance(node, ast.stmt) and node is not definition and not is_docstring(node):
                name = f"{path}:{function} {ast.unparse(node).splitlines()[0]}"
                repeats[name] += 1
                found[f"{name} #{repeats[name]}"] = node
    return found


def path_of(statement):
    return statement.partition(":")[0]


def function_of(statement):
    return statement.partition(" ")[0]


def functions_in(scope, prefix=""):
    for node in scope.body:
        if isinstance(node, FUNCTIONS):
            yield prefix + node.name, node
        elif isinstance(node, ast.ClassDef):
            yield from functions_in(node, f"{prefix}{node.name}.")


def is_docstring(node):
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)


def loaded_functions(sources):
    """By their source.  Call it before the collector is frozen, which hides them."""
    by_file = {source.module.__file__: [] for source in sources}
    for each in gc.get_objects():
        if type(each) is FunctionType and "<" not in each.__code__.co_qualname:
            by_file.get(each.__code__.co_filename, []).append(each)
    return {source: by_file[source.module.__file__] for source in sources}


def replace_code(functions, changed, source):
    """Give the functions their code in ``changed``, a text or a tree in which each begins on its old line."""
    codes = dict(codes_in(compile(changed, source.module.__file__, "exec")))
    for function in functions:
        function.__code__ = codes[place_of(function.__code__)]


def codes_in(code):
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield place_of(each), each
            yield from codes_in(each)


def place_of(code):
    return code.co_qualname, code.co_firstlineno
