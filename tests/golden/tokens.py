"""A database and a class whose commands have other outcomes in format 5.  They also run on 0.18.0.

``token_programs.py`` has stored their data.  Change them only as users may change a deployed class.
"""

import decimal

from trio_raft import Rejected, Replicated, ReplicatedSQLite, command


class Draws(Replicated):
    @command
    def write(self, text: str) -> str:
        self.note(text, f"{self.entry.uuid()} {self.entry.random.random()}")
        return text

    @command
    def divide(self, digits: int) -> str:
        """Before format 5, the precision lasts beyond the command."""
        before = decimal.getcontext().prec
        decimal.getcontext().prec = digits
        self.note("divide", f"{before} {decimal.Decimal(1) / 3}")
        return str(before)

    @classmethod
    def calls(cls):
        return {"write": cls.write("token"), "divide": cls.divide(4), "divide again": cls.divide(28)}


class Wallet(Draws):
    notes: list[list[str]] = []

    def note(self, text, drawn):
        self.notes.append([text, drawn])

    def contents(self):
        return [list(each) for each in self.notes]


class Vault(Draws, ReplicatedSQLite):
    explicit_commits = True
    migrations = [
        """
        pragma foreign_keys = on;
        create table notes (text, drawn, token default (hex(randomblob(16))), luck default (random()));
        create table parents (id primary key);
        create table children (parent references parents);
        """
    ]

    def note(self, text, drawn):
        self.db.execute("insert into notes (text, drawn) values (?, ?)", (text, drawn))
        self.db.commit()

    @command
    def fail(self, how: str) -> None:
        self.note(how, "committed")
        self.db.execute("insert into notes (text, drawn) values (?, 'uncommitted')", (how,))
        if how == "raise":
            raise Rejected("refused")
        if how != "return":
            self.db.executescript(how)

    @classmethod
    def calls(cls):
        orphan = "pragma defer_foreign_keys = on; insert into children values (1); pragma defer_foreign_keys = off"
        ways = "raise", "return", "insert or rollback into parents values (2), (2)", f"{orphan}; commit"
        return super().calls() | {how: cls.fail(how) for how in ways}

    def contents(self):
        return [list(row) for row in self.db.execute("select * from notes order by rowid")]
