"""Random requests of etcd's protocol.  They have bytes where the JSON has base64, until ``spelled`` writes them out."""

import base64
import json
import re

# At most twelve: etcd's sort keeps the order of equal records only up to there.
KEYS = [each.encode() for each in ["\0", "a", "a\0", "a/1", "a/2", "ab", "b", "é", "\ud7ff", "\ue000x", "\U0010ffff"]]
KEYS.append(b"b" * 1024)
ODD_BOUNDS = [b"a0", b"a\xff", b"c", b"\x80", b"\xc3", b"\xc3\xaa", b"\xed\xa0\x80", b"\xee", b"\xf4\x8f", b"\xff\xff"]
ODD_BOUNDS += [b"\xf4\x90", b"b" * 1025, b"b" * 1023 + "é".encode(), b"b" * 5000]
VALUES = [b"", b"0", b"1", b"\0", b"\xff\xfe", b'{"a": 1}', "é".encode(), bytes(range(256))]
LEASES = [1, 2, -5, (1 << 63) - 1, -(1 << 63)]
LONG_TTL = 100_000

ENUMS = {
    "sort_order": ["NONE", "ASCEND", "DESCEND"],
    "sort_target": ["KEY", "VERSION", "CREATE", "MOD", "VALUE"],
    "result": ["EQUAL", "GREATER", "LESS", "NOT_EQUAL"],
    "target": ["VERSION", "CREATE", "MOD", "VALUE", "LEASE"],
    "filters": ["NOPUT", "NODELETE"],
}
OPERANDS = {
    "VERSION": "version",
    "CREATE": "create_revision",
    "MOD": "mod_revision",
    "VALUE": "value",
    "LEASE": "lease",
}

MALFORMED = [b"{", b"[]", b"5", b'"a"', b"{'key': 1}", b'{"key": "YQ==",}', b"\xff", b'{"x": NaN}', b'{"key": "YQ==']
MALFORMED += [b'{"key": %s}' % each for each in [b'"YQ"', b'"YQ="', b'"YWJj="', b'"-_8="', b'"Y Q=="', b'"YQ==YQ=="']]
MALFORMED += [
    b'{"key": %s}' % each for each in [b'"YWJj===="', b'"\\ud800"', b'"\xff"', b"1", b"{}", b"true", b"[256]"]
]
MALFORMED += [b'{"key": "YQ==", "lease": %s}' % each for each in [b"1.0", b"1e3", b'""', b'"01"', b'"+1"', b"9" * 19]]
MALFORMED += [b'{"key": "YQ==", "prev_kv": %s}' % each for each in [b"1", b'"true"', b"[]"]]


class Requests:
    """Set ``revision`` to the present one."""

    def __init__(self, random):
        self.random, self.revision = random, 1

    def any(self):
        """A path without its prefix, and a request."""
        pick = self.random.choice
        weighted = [
            (6, "kv/put", self.put),
            (6, "kv/range", lambda: self.range(may_name_revision=True)),
            (1, "kv/deleterange", self.delete),
            (7, "kv/txn", self.transaction),
            (1, "kv/txn", lambda: self.transaction(only_reads=True)),
            (0.2, "kv/txn", self.long_transaction),
            (2, "lease/grant", lambda: {"ID": pick(LEASES), "TTL": pick([LONG_TTL, 10**9, 9 * 10**9 + 1])}),
            # Nothing uses these, and the comparison revokes each at once.
            (0.3, "lease/grant", lambda: self.some(0.8, TTL=pick([-(1 << 63), -1, 0, 1, 2, 3]))),
            (0.5, pick(["lease/revoke", "kv/lease/revoke"]), self.lease),
            (1, pick(["lease/timetolive", "kv/lease/timetolive"]), lambda: self.lease() | self.some(0.7, keys=True)),
            (0.5, "lease/keepalive", lambda: tuple(self.lease() for _ in range(pick([0, 1, 1, 3])))),
            (0.5, "watch", self.watch),
            (0.5, "kv/put", lambda: pick(MALFORMED)),
            (0.1, pick(["kv/put", "kv/range", "kv/deleterange", "kv/txn"]), lambda: pick([(), (None,)])),
            (0.1, "auth/authenticate", lambda: {"name": "root", "password": "secret"}),
        ]
        [(_, path, make)] = self.random.choices(weighted, [each[0] for each in weighted])
        return path, make()

    def some(self, chance, **fields):
        return {name: value for name, value in fields.items() if self.random.random() < chance}

    def recent(self):
        return max(self.revision - self.random.choice([-1, 0, 0, 1, 2, 5, 10, 30]), 1)

    def lease(self):
        return {"ID": self.random.choice([0, *LEASES])}

    def keys(self, ranges):
        pick = self.random.choice
        key = self.random.choices([pick(KEYS), b"\0", pick(ODD_BOUNDS), b""], [80, 12 * ranges, 8, 0.5])[0]
        return {"key": key} | self.some(
            ranges, range_end=pick([b"\0", pick(KEYS), pick(ODD_BOUNDS), pick([b"", b"c"])])
        )

    def put(self):
        pick = self.random.choice
        request = self.some(0.995, key=pick(KEYS)) | self.some(0.5, prev_kv=True)
        request |= pick([{"value": pick(VALUES)}] * 12 + [{"ignore_value": True}] * 2 + [{}])
        request |= pick([{}] * 8 + [self.some(1, lease=pick(LEASES))] * 2 + [{"ignore_lease": True}])
        return request | self.some(0.01, ignore_value=True, ignore_lease=True)

    def range(self, *, may_name_revision):
        pick = self.random.choice
        return (
            self.keys(0.8)
            | self.some(0.4, limit=pick([-1, 0, 1, 2, 3, 5, (1 << 63) - 1]))
            | self.some(0.4, sort_order=pick(ENUMS["sort_order"]), sort_target=pick(ENUMS["sort_target"]))
            | self.some(0.15, keys_only=True, count_only=True, serializable=True)
            | self.some(0.1, min_mod_revision=self.recent(), max_mod_revision=pick([-1, self.recent(), self.recent()]))
            | self.some(0.1, min_create_revision=pick([-1, self.recent()]), max_create_revision=self.recent())
            | self.some(0.15 * may_name_revision, revision=pick([-1, self.revision, self.revision, self.revision + 1]))
        )

    def delete(self):
        return self.keys(0.3) | self.some(0.5, prev_kv=True)

    def comparison(self):
        pick = self.random.choice
        target = pick(ENUMS["target"])
        operands = {"VERSION": [-1, 0, 1, 2, 3], "VALUE": VALUES, "LEASE": [0, 0, *LEASES]}
        # Sometimes the operand is that of another target, or is missing.
        given = target if self.random.random() < 0.95 else pick(ENUMS["target"])
        operand = {OPERANDS[given]: pick(operands.get(given, [0, self.recent(), self.recent()]))}
        return self.keys(0.2) | {"target": target, "result": pick(ENUMS["result"])} | self.some(0.95, **operand)

    def transaction(self, depth=0, *, only_reads=False):
        def operation():
            kinds = {
                "request_range": (3, lambda: self.range(may_name_revision=only_reads)),
                "request_put": (4 * (not only_reads), self.put),
                "request_delete_range": (1.5 * (not only_reads), self.delete),
                "request_txn": (1.5 * (depth < 3), lambda: self.transaction(depth + 1, only_reads=only_reads)),
                "request_unknown": (0.03, dict),
            }
            [kind] = self.random.choices([*kinds], [weight for weight, _ in kinds.values()])
            return {kind: kinds[kind][1]()}

        def several(make):
            return [make() for _ in range(self.random.choice([0, 1, 1, 2, 3]))]

        return self.some(0.9, compare=several(self.comparison), success=several(operation), failure=several(operation))

    def long_transaction(self):
        """Near the limit of 128 operations."""
        pick, read = self.random.choice, {"request_range": {"key": b"a"}}
        inner = {pick(["success", "failure"]): [read] * pick([27, 28, 29])}
        flat = {"compare": [{"key": b"a"}] * pick([1, 128, 129]), "success": [read] * pick([1, 128, 129])}
        return pick([flat, {"success": [read] * 99 + [{"request_txn": inner}]}])

    def watch(self):
        pick = self.random.choice
        request = (
            self.keys(0.7)
            | self.some(0.6, start_revision=pick([self.recent(), self.recent(), self.revision + 3]), prev_kv=True)
            | self.some(0.3, filters=self.random.sample(ENUMS["filters"], pick([0, 1, 1, 1, 2])))
            | self.some(0.2, watch_id=pick([7, -3]), progress_notify=True, fragment=True)
        )
        return {"create_request": request}

    def spelled(self, request):
        """The body, in any of the ways that mean the same.  A tuple is a stream of requests."""
        if isinstance(request, bytes):
            return request
        stream = request if isinstance(request, tuple) else [request]
        indent = self.random.choice([None, None, 1])
        return (
            self.random.choice(["", "\n"])
            .join(json.dumps(self._spelled(each), indent=indent) for each in stream)
            .encode()
        )

    def _spelled(self, value, name=""):
        pick = self.random.choice
        if isinstance(value, dict):
            value = self.some(0.03, unknown=[{"a": 1.5}], limit=None, prev_kv=None) | value
            return {pick([name, _camel(name)]): self._spelled(each, name) for name, each in value.items()}
        if isinstance(value, list):
            return [self._spelled(each, name) for each in value]
        if isinstance(value, bytes):
            text = base64.b64encode(value).decode()
            return pick([text] * 20 + [f"{text[:1]}\r\n{text[1:]}\n", [*value] if len(value) < 9 else text])
        if name in ENUMS:
            return pick([value, ENUMS[name].index(value)])
        return pick([value, str(value)]) if type(value) is int else value


def _camel(name):
    return re.sub("_(.)", lambda match: match[1].upper(), name)
