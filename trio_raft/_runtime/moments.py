"""A counter that orders what threads do, without a lock or a clock: of two calls, the later gets the higher number."""

import itertools

next_moment = itertools.count(1).__next__
