"""What generation 3 of the code hashes counts, and how it meets generation 2, which release 0.19.0 has stored."""

import sys
import textwrap

import pytest

from tests.replicated.test_code_hashes import hashes_of
from trio_raft._legacy.hash_generation_2 import renewed, translated
from trio_raft._server.deploys.builds import Build, CodeHash

SHOP = """
import dataclasses, io, logging, sys, typing
import trio_raft

log = logging.getLogger(__name__)
log.propagate = False

@dataclasses.dataclass
class Journal:
    lines: list[str]

    def info(self, text):
        self.lines.append(text)
{top}

class App(trio_raft.Replicated):
    LOG: typing.ClassVar = logging.getLogger("shop")
    journal: Journal = Journal([])
{members}

    def __init__(self):
        super().__init__()
        self.logger = logging.getLogger("shop")

    @trio_raft.command
    def sell(self, seat: int) -> None:
{body}
"""

needs_type_parameters = pytest.mark.skipif(sys.version_info < (3, 12), reason="type parameters need Python 3.12")


def shop(body, *, top="", members=""):
    return SHOP.format(top=top, members=textwrap.indent(members, " " * 4), body=textwrap.indent(body, " " * 8))


class Code(Build):
    """A build with its ``hashes``."""


@pytest.fixture
def code_of(load):
    def code_of(source, files=None, *, version=1):
        hashes = hashes_of(load(source, files or {}))
        assert hashes.why_none == hashes.of_generation_2().why_none == ""
        code = Code(version, hashes.methods)
        code.hashes = hashes
        return code

    return code_of


def on_release_19(code):
    return Build.of((code.state_version, code.hashes.of_generation_2().methods, ()))


def refused_after_release_19(old, new, accepted=()):
    own = new.accepting(*accepted)
    return refused(*translated([on_release_19(old)], own, new.hashes), own)


def refused(one, other):
    conflict = one.conflict_with(other)
    assert conflict == other.conflict_with(one)
    return " ".join(conflict.names) if conflict else ""


@pytest.mark.parametrize(
    "body",
    [
        'log.info("sodl %d", seat)',
        'log.log(logging.INFO, msg="sodl")',
        'log.info(f"{seat} sodl")',
        'log.info("sodl %d" % seat)',
        'log.info("sodl {}".format(seat))',
        'log.info("sodl " + str(seat))',
        'log.info("sodl {seat:d}", seat=seat)',
        'log.info(\'{"event": "sodl", "seat": %d}\', seat)',
        'log.info("sodl" if seat else "none")',
        'logging.warning("sodl")',
        'logging.getLogger("shop").error("sodl")',
        'self.logger.debug("sodl")',
        'self.LOG.debug("sodl")',
        'own = log.getChild("sales")\nown.info("sodl")',
        'from logs import audit\naudit.info("sodl")',
        'print("sodl", file=sys.stderr)',
    ],
)
def test_the_text_of_a_logging_call_is_no_edit(code_of, body):
    files = {"logs.py": "import logging\naudit = logging.getLogger('audit')"}
    old, new = (code_of(shop(each), files) for each in (body, body.replace("sodl", "sold")))
    assert refused(old, new) == ""
    assert refused_after_release_19(old, new) == "sell"


@pytest.mark.parametrize(
    "source",
    [
        shop('log.info("%s", self.journal.info("s"))'),
        shop("log.info(f\"{self.journal.info('s')}\")"),
        shop('log.info("%" "s" % "seat")'),
        shop('log.info("{:" "s" "}".format("seat"))'),
        shop('log.info("{:" "s" "}", "seat")'),
        shop('self.journal.info("s")'),
        shop('try:\n    pass\nexcept Exception as error:\n    error.journal.info("s")'),
        shop('class Own:\n    info = self.journal.info\nOwn.info("s")'),
        shop('book.info("s")', top="if book := Journal([]):\n    pass"),
        shop('get_logger(self).info("s")', top="def get_logger(shop):\n    return shop.journal"),
        shop('log = self.journal\nlog.info("s")'),
        shop('for log in [self.journal]:\n    log.info("s")'),
        shop('[self.journal][0].info("s")'),
        shop("note(self.journal)", top='def note(log):\n    log.info("s")'),
        shop('self.info("s")', members="def info(self, text):\n    self.journal.lines.append(text)"),
        shop('error("s")', top="def error(text):\n    raise trio_raft.Rejected(text)"),
        shop('Journal.info(self.journal, "s")'),
        shop('file = io.StringIO()\nprint("s", file=file)\nself.journal.info(file.getvalue())'),
    ],
    ids=range(18),
)
def test_a_text_that_may_have_an_effect_is_an_edit(code_of, source):
    assert refused(code_of(source), code_of(source.replace('"s"', '"d"').replace("'s'", "'d'"))) == "sell"


OWN_FACTORY = "def get_logger(lines=None):\n    return Journal(lines) if isinstance(lines, list) else log"


@pytest.mark.parametrize(
    ("body", "members"),
    [
        ('get_logger(self.journal.lines).info("sodl")', ""),
        ('audit = get_logger(lines=self.journal.lines)\naudit.info("sodl")', ""),
        ('lines = self.journal.lines\nget_logger(lines).info("sodl")', ""),
        ('get_logger(vars(self)["journal"].lines).info("sodl")', ""),
        ('for order in self.orders:\n    order.get_logger().info("sodl")', ""),
        ('self.orders[seat].get_logger().info("sodl")', ""),
        ('self.audit.info("sodl")', "def __init__(self):\n    self.audit = get_logger(self.journal.lines)"),
    ],
)
def test_a_text_for_an_own_logger_that_may_hold_state_is_an_edit(code_of, body, members):
    source = shop(body, top=OWN_FACTORY, members=members)
    assert refused(code_of(source), code_of(source.replace("sodl", "sold"))) == "sell"


@pytest.mark.parametrize(
    "factory",
    [
        "get_logger(__name__)",
        "get_logger(type(self).__name__)",
        'get_logger(f"seat {seat}")',
        "logging.getLogger(self.journal.lines[0])",
        'logging.LoggerAdapter(log, {"seat": seat})',
    ],
)
def test_a_text_for_a_logger_that_cannot_change_the_state_is_no_edit(code_of, factory):
    source = shop(f'audit = {factory}\naudit.info("sodl")', top=OWN_FACTORY)
    assert refused(code_of(source), code_of(source.replace("sodl", "sold"))) == ""


@pytest.mark.parametrize(
    ("old", "added"),
    [
        ("match self.state_version:\n    case 1: seat += 1", "\n    case 2: seat += 2"),
        ("match self.entry.version, seat:\n    case 1, _: seat += 1", "\n    case 2, _: seat += 2"),
        ("now = self.entry.version\nmatch now:\n    case 1: seat += 1", "\n    case 2: seat += 2"),
        ("now: int = self.entry.version\nif now == 1: seat += 1", "\nif now >= 2: seat += 2"),
        ("if (now := self.state_version) == 1: seat += 1", "\nelif now == 2: seat += 2"),
    ],
)
def test_a_second_branch_may_use_match_or_a_variable(code_of, old, added):
    before = code_of(shop(old))
    assert refused(before, code_of(shop(old + added), version=2)) == ""
    assert refused(before, code_of(shop(old + added), version=1)) == "sell"
    assert refused(before, code_of(shop(old + "\nif seat > 2: seat += 2"), version=2)) == "sell"


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("match self.entry.version, seat:\n    case 1, 5: seat += 1", "{}\n    case _, 6: seat += 2"),
        ("match self.entry.version:\n    case 2: seat += 1", "{}\n    case _: seat += 2"),
        ("v = self.entry.version\nif v > 1: seat += 1", "now = self.entry.version\nif now > 1: seat += 2"),
    ],
)
def test_an_edit_without_a_new_test_of_the_version_is_no_branch(code_of, old, new):
    assert refused(code_of(shop(old), version=2), code_of(shop(new.format(old)), version=3)) == "sell"


ORDER = "class Order:\n    def total(self):\n        return 111\n"


@pytest.mark.parametrize(
    "source",
    [
        shop("seat += RATE", top="try:\n    RATE = 111\nexcept* OSError:\n    RATE = 0"),
        shop("seat += RATE", top="try:\n    RATE = 0\nexcept* OSError:\n    RATE = 111"),
        shop("self.price()", members="credits = 111\ndef price(self, rate=credits): return rate"),
        shop("self.price()", members="max = 111\ndef price(self, *, max=max): return max"),
        shop("seat += self.LIMIT", members="max = 111\nLIMIT = 2 * max"),
        pytest.param(
            shop("total(seat)", top=f"{ORDER}def total[T: Order](order: T): return order.total()"),
            marks=needs_type_parameters,
        ),
        pytest.param(
            shop("Box(seat).order.total()", top=f"{ORDER}@dataclasses.dataclass\nclass Box[T: Order]:\n    order: T"),
            marks=needs_type_parameters,
        ),
    ],
    ids=range(7),
)
def test_an_edit_that_generation_2_misses(code_of, source):
    old, new = code_of(source), code_of(source.replace("111", "222"))
    assert refused(old, new) == "sell"
    assert refused_after_release_19(old, old) == refused_after_release_19(old, new) == ""


def test_a_constant_of_the_class_does_not_hide_a_built_in_in_a_method(code_of):
    old, new = (code_of(shop("seat = max(seat, 1)", members=each)) for each in ("", "max = 5"))
    assert refused(old, new) == ""


def test_a_module_of_the_program_with_a_standard_name_counts(code_of):
    source = shop("import sched\nseat += sched.RATE")
    with pytest.MonkeyPatch.context() as patch:
        patch.delitem(sys.modules, "sched", raising=False)
        old, new = (code_of(source, {"sched.py": f"RATE = {rate}"}) for rate in (1, 2))
    assert refused(old, new) == "sell"
    assert refused_after_release_19(old, old) == ""


def test_the_standard_library_does_not_count(code_of):
    code = code_of(shop("import os.path, sched, math\nsched.scheduler(os.path.join, math.floor, io.StringIO)"))
    assert code.has_hashes_of(on_release_19(code))


LOGGED = shop('log.info("sold")\nself.price(seat + 1)', members="max = 111\ndef price(self, seat, most=max): pass")


def test_the_hashes_of_both_generations_are_frozen(code_of):
    code = code_of(LOGGED)
    assert (on_release_19(code).methods["sell"].code, code.methods["sell"].code) == (266431395993029, 206417957860832)


def test_release_20_has_stored_both_generations():
    stored = {"sell": (2, 0), "sell#3": (3, 1), "take": (4, 0), "#3": (0, 0)}
    build = Build.of((1, stored, ()))
    assert build == Build(1, {"sell": CodeHash(3, 1), "take": CodeHash(4, 0)})
    assert build.plain == (1, {"sell": (3, 1), "take": (4, 0), "#3": (0, 0)}, ())


def test_only_an_unedited_build_of_release_19_is_renewed(code_of):
    old, new = code_of(LOGGED), code_of(LOGGED.replace("seat + 1", "seat + 2"))
    assert renewed(on_release_19(old), old, old.hashes) == old
    assert renewed(on_release_19(old), new, new.hashes) == on_release_19(old)
    assert (refused_after_release_19(old, old), refused_after_release_19(old, new)) == ("", "sell")


def test_a_test_of_the_version_that_generation_2_misses_is_no_new_branch(code_of):
    source = shop("now = self.entry.version\nif now == 1: seat += 1")
    assert refused_after_release_19(code_of(source), code_of(source.replace("+= 1", "+= 2"), version=2)) == "sell"


def test_a_token_of_release_19_permits_its_edit_and_no_other(code_of):
    old, new, other = (code_of(LOGGED.replace("seat + 1", each)) for each in ("seat + 1", "1 + seat", "seat + 2"))
    token = on_release_19(old).conflict_with(on_release_19(new)).token
    assert token != old.conflict_with(new).token
    assert refused_after_release_19(old, new, [token]) == ""
    assert refused_after_release_19(old, other, [token]) == "sell"

    first, second = translated([on_release_19(old), on_release_19(new).accepting(token)], old, old.hashes)
    assert refused(first, second) == refused(second, old) == ""
