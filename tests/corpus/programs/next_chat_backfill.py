"""A chat that publishes its lines.  One deploy adds a column, fills it in ``switch_version``, and then indexes it."""

import trio_raft

TABLES = "create table lines (id integer primary key, room text, body text check (body != ''))"
WORDS = "alter table lines add column words integer"
INDEX = "create index by_words on lines (words)"


class Chat(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]

    @trio_raft.command
    def say(self, room: str, body: str) -> int | None:
        self.publish(room, {"body": body})
        return self.store(room, body)

    @trio_raft.query
    def history(self, room: str) -> list[str]:
        return [body for (body,) in self.db.execute("select body from lines where room = ? order by id", [room])]

    def store(self, room, body):
        return self.db.execute("insert into lines (room, body) values (?, ?)", [room, body]).lastrowid


class NewChat(Chat):
    migrations = [TABLES, WORDS, INDEX]

    def switch_version(self, entry):
        if self.state_version < 3 <= entry.version:
            for line, body in self.db.execute("select id, body from lines").fetchall():
                self.count_words(line, body)

    @trio_raft.query
    def lengths(self) -> list[tuple[int, int]]:
        return self.db.execute("select id, words from lines order by words, id").fetchall()

    def store(self, room, body):
        line = super().store(room, body)
        if self.state_version >= 3:
            self.count_words(line, body)
        return line

    def count_words(self, line, body):
        self.db.execute("update lines set words = ? where id = ?", [len(body.split()), line])


MACHINE = Chat
NEXT = NewChat
SUBSCRIPTION = Chat.history("tea"), "tea"


def use():
    for room, body in [("tea", "green or black"), ("tea", ""), ("cake", "plum")]:
        yield Chat.say(room, body)
    yield Chat.history("tea")


def use_next():
    yield NewChat.say("tea", "green please")
    yield NewChat.lengths()
