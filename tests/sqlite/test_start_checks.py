"""The checks at the start find a commit or a foreign key in all the code that commands reach, and only there."""

import ast
import importlib
import sys
import textwrap

import pytest

from trio_raft import ConfigurationError
from trio_raft._classes.code_hashes import sources
from trio_raft._server.machine.lifetime import describe_machine

PROGRAM = """
import contextlib, dataclasses, sqlite3, trio_raft
{outside}

class Shop(trio_raft.ReplicatedSQLite):
    migrations = ["create table t (n)"]

    @trio_raft.command
    def run(self, item: str) -> None:
{body}
        raise trio_raft.Rejected

{members}
"""
CART = "class Cart:\n    def commit(self): pass\n    def execute(self): pass"
EXPORT = """
@trio_raft.query
def export(self) -> None: self._export()
def _export(self): self._save(OUT)
def _save(self, conn): conn.commit()
"""
NEW_TABLE = "self.db.execute('create table u (n)')"
KEY = "create table notes (user references users)"


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Checks a class as a node does, with ``outside`` before it, and ``helpers`` as the module of that name."""

    def check(body, outside="", members="", helpers=""):
        body, members = textwrap.indent(body, " " * 8), textwrap.indent(members, " " * 4)
        (tmp_path / "checked_shop.py").write_text(PROGRAM.format(body=body, outside=outside, members=members))
        (tmp_path / "shop_helpers.py").write_text(helpers)
        monkeypatch.syspath_prepend(tmp_path)
        machine = importlib.import_module("checked_shop").Shop(":memory:")
        describe_machine(machine._raft_host())

    yield check
    for name in ("checked_shop", "shop_helpers"):
        sys.modules.pop(name, None)


@pytest.mark.parametrize(
    "parts",
    [
        ["save(self.db)", "def save(handle): handle.commit()"],
        ["save(1, to=self.db)", "def save(n, to): end(to)\ndef end(x):\n    with x: pass"],
        ["save(self)", "def save(shop): shop.db.commit()"],
        ["save(self.db.cursor())", "def save(cursor): cursor.connection.commit()"],
        ["save(self.db.cursor())", "def save(cursor): cursor.execute('COMMIT')"],
        ["save(*[self.db])", "def save(x: sqlite3.Connection): x.commit()"],
        ["save([self.db])", "def save(all):\n    for x in all: x.execute('delete from t'); x.commit()"],
        ["import shop_helpers\nshop_helpers.save(self.db)", "", "", "def save(x): x.commit()"],
        ["Log(self.db).run()", "class Log:\n    def __init__(self, x): self.x = x\n    def run(self): self.x.commit()"],
        ["Log(self.db).x.commit()", "@dataclasses.dataclass\nclass Log:\n    x: sqlite3.Connection"],
        ["ENDS[item](self.db)", "ENDS = {'keep': lambda db: db.commit()}"],
        ["handle = self.db\nhandle.commit()"],
        ["handle, n = self.db, 1\nhandle.commit()"],
        ["handle, n = self.pair()\nhandle.commit()", "", "def pair(self): return self.db, 1"],
        ["def end(x): x.commit()\nend(self.db)"],
        ["save(*[self.db])", "def save(x): x.commit()"],
        ["ENDS[item](self.db)", "def save(x): x.commit()\nENDS = {'keep': save}"],
        ["end(self.db)", "from shop_helpers import save as end", "", "def save(x): x.commit()"],
        ["Log(self.db).run()", "@dataclasses.dataclass\nclass Log:\n    x: object\n    def run(self): self.x.commit()"],
        ["Cart().commit()\nsave(self.db)", f"{CART}\ndef save(x): x.commit()"],
        ["self.handle.commit()", "", "@property\ndef handle(self): return self.db"],
        ["with self.opened() as x: x.commit()", "", "@contextlib.contextmanager\ndef opened(self): yield self.db"],
        ["getattr(self, item)()", "", "@staticmethod\ndef save(conn): conn.commit()"],
        ["self.count()", "", "@trio_raft.query\ndef count(self) -> None: self.db.commit()"],
        ["self._export()", "", EXPORT],
        ["self.export()", "", EXPORT],
        ["getattr(self, item)(self.db)", "", EXPORT],
        ["save(self)", "def save(shop): shop._save(shop.db)", EXPORT],
        ["db = sqlite3.connect(':memory:')\ndb = self.db\ndb.commit()"],
        ["save(self.db)", "def save(db):\n    if not db: db = sqlite3.connect(':memory:')\n    db.commit()"],
        ["out = sqlite3.connect(':memory:')\nwith out, self.db: pass"],
    ],
)
def test_a_commit_that_a_command_reaches_needs_a_choice(start, parts):
    with pytest.raises(ConfigurationError, match=r"commits.*explicit_commits = True"):
        start(*parts)


@pytest.mark.parametrize(
    "parts",
    [
        ["cart = Cart()\ncart.execute(item)\ncart.commit()", CART],
        ["end(Cart())", "from shop_helpers import Cart\ndef end(x): x.commit()", "", CART],
        ["end(item)", "import types\ndef end(x):\n    cart = types.SimpleNamespace(commit=x.strip)\n    cart.commit()"],
        ["self.db.execute('create table u (n)')\nprint('unknown references (see above)')"],
        ["item.commit()\nself.load(self.db).commit()", CART, "def load(self, db): return Cart()"],
        ["end(Cart())\nread(self.db)", f"{CART}\ndef end(x): x.commit()\ndef read(x): x.execute('select 1')"],
        ["end(types.SimpleNamespace())", "import types\ndef end(x): x.commit(); x.index.commit()"],
        ["Log(item).run()", "class Log:\n    def __init__(self, x): self.x = x\n    def run(self): self.x.commit()"],
        ["handle, cart = self.db, item\ncart.commit()"],
        ["def end(x): x.commit()\nend(item)"],
        ["pass", "def export(db): db.commit()"],
        ["Log().add()", "class Log:\n    def add(self): pass\n    def save(self, db): db.commit()"],
        ["pass", "def save(db): db.commit()", "@trio_raft.query\ndef count(self) -> None: save(self.db)"],
        ["with self.opened(): pass", "", "@contextlib.contextmanager\ndef opened(self): yield self.db"],
        ["pass", f"def export(db): db.execute('{KEY}')"],
        [f"'''{KEY}'''\nself.db.execute('create table u ([references])')\nprint('it references no user')"],
        ["print('cannot create table: it references users (or roles)')"],
        ["print(f'Create table {item} failed: it references no user')"],
        ["pass", "", EXPORT],
        ["out = sqlite3.connect(':memory:')\nwith out: out.execute('create table t (n)')"],
        ["with contextlib.closing(sqlite3.connect(':memory:')) as db: db.commit(); db.execute('commit')"],
        [f"{NEW_TABLE}\nproblem = 'the text references an unknown page'"],
        [f"{NEW_TABLE}\nif item: raise trio_raft.Rejected(f'the text references {{item}}')"],
        [f"{NEW_TABLE}\nprint('the text references page(s)')"],
    ],
)
def test_other_code_needs_no_choice(start, parts):
    start(*parts)


@pytest.mark.parametrize(
    "parts",
    [
        ["create(self.db, item)", "def create(x, n): x.execute(f'create table {n}_notes (u references {n}_users)')"],
        ["self.db.execute(SQL % item)", "SQL = 'CREATE TABLE IF NOT EXISTS %s (u REFERENCES users)'"],
        ["self.db.execute('create table ' + item + ' (u references users)')"],
        ["""self.db.execute(f'alter table "{item}" add column u references users')"""],
        ["self.db.execute(f'create table u ({\",\".join(COLUMNS)})')", "COLUMNS = ['u references users (id)']"],
        ["self.db.execute(f'create table {item} {COLUMNS}')", "COLUMNS = '(n, u integer references users)'"],
        ["self.db.execute(f'create table u ({COLUMN})')", "COLUMN = 'u text references users'"],
        ["self.db.execute(f'create table u ({COLUMN})')", """COLUMN = 'u text references "users" not null'"""],
        [f"self.trace('{KEY}')", "", "def trace(self, sql): self.db.execute(sql)"],
        ["sql = 'create table '\nsql += item\nsql += '(u, foreign key (u) references users)'"],
        ["self.db.execute('begin; create table $name (u references users)'.replace('$name', item))"],
        ["self.db.execute(self.SQL)", "", f"SQL = '{KEY}'"],
        ["self.db.execute(shop_helpers.SQL)", "import shop_helpers", "", f"SQL = '{KEY}'"],
        ["pass", f"SQL = '{KEY}'", "def switch_version(self, entry): self.db.execute(SQL)"],
    ],
)
def test_a_key_that_code_creates_needs_a_choice(start, parts):
    with pytest.raises(ConfigurationError, match="Shop declares a foreign key"):
        start(*parts)


def test_a_long_elif_is_read(start):
    chain = "if item == 0: pass\n" + "".join(f"elif item == {n}: pass\n" for n in range(1, 400))
    start(
        "pass",
        members=f"@trio_raft.command\ndef end(self, item: int) -> None:\n{textwrap.indent(chain, '    ')}"
        "    self.db.commit()",
    )


def test_a_helper_is_found_beside_a_table_that_is_too_large_for_hashes_and_is_not_parsed(start, monkeypatch):
    table = "ZONES = (\n" + "".join(f"    ({n}, 'town {n}'),\n" for n in range(5000)) + ")\n"
    monkeypatch.setattr(sources, "MAX_SOURCE_BYTES", len(table) // 2)
    sizes, parse = [], ast.parse
    monkeypatch.setattr(
        ast, "parse", lambda text, *more, **options: sizes.append(len(text)) or parse(text, *more, **options)
    )
    with pytest.raises(ConfigurationError, match="reaches the function save"):
        start("save(self.db)", f"{table}def save(db): db.commit()")
    assert max(sizes) < len(table) // 10
