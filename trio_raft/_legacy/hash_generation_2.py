"""Releases 0.18.0 and 0.19.0 have stored *generation* 2 of the code hashes.

This module translates such builds, so that the rest of the node compares only one generation.  For that it hashes the
running program a second time, by the earlier rules.  A stored hash that equals that one stands for today's hash.  Any
other is of code that was edited since, and stays as it is.

House rule: a translation holds only beside the running build, so it is never stored.
"""

from collections.abc import Sequence

from trio_raft._server.deploys.builds import Build, CodeHash, CodeHashes, short_hash


def renewed(stored: Build, own: Build, hashes: CodeHashes) -> Build:
    """Give ``stored`` today's hashes if it is the running build ``own``.  The result may be stored."""
    if stored.is_of_generation_2 and stored.has_hashes_of(_in_generation_2(own, hashes)):
        return Build(stored.state_version, own.methods, stored.accepted)
    return stored


def translated(stored: Sequence[Build], own: Build, hashes: CodeHashes) -> list[Build]:
    """Builds that conflict with each other and with ``own`` just where the ``stored`` ones did in generation 2."""
    old = [each for each in stored if each.is_of_generation_2]
    if not old:
        return [*stored]
    own_then = _in_generation_2(own, hashes)

    def hash_now(name: str, value: CodeHash) -> CodeHash:
        then, now = own_then.methods.get(name, value), own.methods.get(name, value)
        code = now.code if value.code == then.code else value.code
        return CodeHash(code, now.branches if value.branches == then.branches else value.branches)

    def build_now(build: Build) -> Build:
        return Build(build.state_version, {name: hash_now(name, each) for name, each in build.methods.items()})

    def with_tokens(build: Build) -> Build:
        """A token of ``accept_code`` names hashes, so each accepted edit needs a new one."""
        now = build_now(build)
        alike = [other for other in (own_then, *old) if not build.conflict_with(other, is_strict=True)]
        edits = [now.conflict_with(build_now(other), is_strict=True) for other in alike]
        return now.accepting(*build.accepted, *(each.token for each in edits if each))

    return [with_tokens(each) if each.is_of_generation_2 else each for each in stored]


def fingerprint(own: Build, hashes: CodeHashes) -> str:
    """The short name by which release 0.19.0 has stored the running build."""
    return short_hash(sorted((name, each.code) for name, each in _in_generation_2(own, hashes).methods.items()))


def _in_generation_2(own: Build, hashes: CodeHashes) -> Build:
    if not own.methods or hashes.of_generation_2 is None:
        return Build()
    second = hashes.of_generation_2()
    setting = {name: each for name, each in own.methods.items() if name == "explicit_commits"}  # It has no source.
    return own._replace(methods={**second.methods, **setting}).accepting_source(second.as_source)
