"""Writes a type as Python: its annotation, its values, and the classes that it needs."""

from tests.deploys import model
from tests.deploys.model import COMPUTED, LEAVES, NOVEL, SPARE

HEADS = {
    "dataclass": "@dataclass(kw_only=True)\nclass {}:",
    "frozen dataclass": "@dataclass(kw_only=True, frozen=True)\nclass {}:",
    "attrs": "@attrs.define(kw_only=True)\nclass {}:",
    "model": "class {}(pydantic.BaseModel, arbitrary_types_allowed=True):",
    "NamedTuple": "class {}(NamedTuple):",
    "TypedDict": "class {}(TypedDict):",
}
HOOKS = {"dataclass": "__post_init__(self)", "attrs": "__attrs_post_init__(self)", "model": "model_post_init(self, _)"}
FACTORIES = {"attrs": "attrs.Factory(lambda: {})", "model": "pydantic.Field(default_factory=lambda: {})"}

STYLES = {
    "doubles": ("price: int", "1", "self.price *= 2"),
    "appends": ("history: list[list[int]]", "[[]]", "self.history[0].append(1)"),
    "shares": ("tally: Any", "[[0]]", "self.tally[0][0] += 1"),
}
"""A further field of a record, its default, and what the constructor does to it."""


def annotation(kind):
    exact = kind._replace(declared="exactly")
    parts = [annotation(part) for part in kind.parts]
    match kind.declared:
        case "Any":
            return "Any"
        case "bare":
            return kind.kind
        case "Annotated":
            return f"Annotated[{annotation(exact)}, 'a remark']"
        case "NewType":
            return f"NewType('Special', {annotation(exact)})"
        case "base" if kind.kind in model.MAPPINGS:
            return f"dict[{', '.join(parts)}]"
        case "abstract" if kind.kind in ("list", "tuple", *model.MAPPINGS):
            return f"{'Mapping' if kind.kind in model.MAPPINGS else 'Sequence'}[{', '.join(parts)}]"
    if kind.kind in LEAVES:
        return LEAVES[kind.kind].annotation
    if kind.names_factory:
        parts[1] = f"Annotated[{parts[1]}, pydantic.Field(default_factory={_factory(kind)})]"
    patterns = {
        "dict of fields": "dict",
        "optional": "{} | None",
        "union": "{} | {}",
        "migrated": "{} | {}",
        "tuple": "tuple[{}, ...]",
        "pair": "tuple[{}, {}]",
        "Counter": "Counter[{}]",
    }
    if kind.kind in patterns:
        return patterns[kind.kind].format(*parts)
    return kind.name or f"{kind.kind}[{', '.join(parts)}]"


def value(kind, number):
    """``number``: "n" for that variable, or the digit of a default."""
    if kind.kind in LEAVES:
        return LEAVES[kind.kind].value.replace("#", number)
    if kind.kind in model.ENUMS:
        return f"list({kind.name})[-1 if n == {NOVEL} else n % 3]" if number == "n" else f"list({kind.name})[{number}]"
    if kind.kind in model.COLLECTIONS:
        return _collection(kind, number)
    if kind.kind in model.RECORDS:
        return _record(kind, number)
    first, second, *_ = *(value(part, number) for part in kind.parts), "None"
    if kind.kind == "pair":
        return f"({first}, {second})"
    condition = "self.entry.version > 1" if kind.kind == "migrated" else f"n == {NOVEL}"
    return f"({second} if {condition} else {first})" if number == "n" else first


def _collection(kind, number):
    """It is empty for 0, has one item for 1, and otherwise also a blank one."""
    item = ": ".join(value(part, number) for part in kind.parts)
    items = {"n": f"{item} for n in (n, 0)[:n]", "0": "", "1": item}[number]
    display = f"{{{items}}}" if kind.kind in model.MAPPINGS else f"[{items}]"
    if kind.kind in ("list", "dict"):
        return display
    arguments = [_factory(kind)] if kind.kind == "defaultdict" else []
    arguments += [display] if items else []
    return f"{kind.kind}({', '.join(arguments)})"


def _factory(kind):
    made = kind.parts[1]
    number = "1" if kind.style == "other value" else "0"
    return f"lambda: {value(made, number)}" if model.has_lambda(kind) else made.name or made.kind


def _record(kind, number):
    given = [f"{name}={value(part, number)}" for name, part in _fields(kind) if not name.startswith((SPARE, COMPUTED))]
    if kind.style == "shares" and number == "n":
        given.append("tally=self.tally")
    return f"{'dict' if kind.kind == 'dict of fields' else kind.name}({', '.join(given)})"


def _fields(kind):
    return zip(kind.names, kind.parts, strict=True)


def for_pydantic(kind, *, is_in_model=False):
    """In a model, pydantic infers a defaultdict's factory only from a plain built-in type."""
    is_in_model = kind.kind == "model" or (is_in_model and not kind.hides_parts)
    kind = kind._replace(parts=tuple(for_pydantic(part, is_in_model=is_in_model) for part in kind.parts))
    if is_in_model and kind.kind == "defaultdict":
        return kind._replace(names_factory=annotation(kind.parts[1]).partition("[")[0] not in model.FACTORIES)
    return kind


def definitions(kind):
    """Inner classes come first."""
    for part in kind.parts:
        yield from definitions(part)
    if kind.kind in model.ENUMS:
        values = range(4) if kind.kind == "IntEnum" else "abcd"
        members = [f"{name} = {each!r}" for name, each in zip(kind.names, values, strict=False)]
        yield block(f"class {kind.name}({kind.kind}):", members)
    elif kind.kind in HEADS:
        yield block(HEADS[kind.kind].format(kind.name), _body(kind))


def _body(kind):
    code = []
    for name, part in _fields(kind):
        has_default = kind.kind != "TypedDict" and (kind.has_defaults or not name.startswith("field"))
        default = _default(kind, value(part, "0"), is_constant=not part.parts and part.kind != "bytearray")
        yield f"{name}: {annotation(part)} = {default}" if has_default else f"{name}: {annotation(part)}"
        if name.startswith(COMPUTED):
            code.append(f"self.{name} = text_of(self.{kind.names[0]})")
    if kind.style:
        declaration, default, statement = STYLES[kind.style]
        yield f"{declaration} = {_default(kind, default, is_constant=default.isdigit())}"
        code.append(statement)
    if code:
        yield block(f"\ndef {HOOKS[kind.kind]}:", code)


def _default(kind, expression, *, is_constant):
    if is_constant or kind.kind == "NamedTuple":
        return expression
    return FACTORIES.get(kind.kind, "field(default_factory=lambda: {})").format(expression)


def block(head, statements):
    lines = [line for statement in statements for line in statement.split("\n")]
    return "\n".join([head, *(f"    {line}".rstrip() for line in lines or ["pass"])])


def edit(target, kind, twin):
    """A statement that changes a value in place, or None.  It does the same to ``twin``, the other version's type."""
    kinds = {kind.kind, twin.kind}
    if kinds <= {*model.WITH_CONSTRUCTORS, "TypedDict", "dict of fields"}:
        name = kind.names[0]
        place = f"{target}.{name}" if kind.kind in model.CLASSES else f"{target}[{name!r}]"
        return edit(place, kind.parts[0], twin.parts[0]) or f"{place} = {value(kind.parts[0], 'n')}"
    if kinds <= {"list", "deque"}:
        inner = edit("each", kind.parts[0], twin.parts[0])
        return block(f"for each in {target}:", [inner]) if inner else f"{target}.append({value(kind.parts[0], 'n')})"
    if not kinds <= {*model.MAPPINGS}:
        return None
    key, item = kind.parts
    place = f"{target}[{value(key, 'n')}]"
    if kinds <= {"defaultdict", "Counter"} and item.kind == twin.parts[1].kind == "int":
        return f"{place} += n"
    if kinds == {"defaultdict"} and (inner := edit(place, item, twin.parts[1])):
        return inner
    inner = edit("each", item, twin.parts[1])
    return block(f"for each in {target}.values():", [inner]) if inner else f"{place} = {value(item, 'n')}"
