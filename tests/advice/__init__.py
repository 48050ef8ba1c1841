"""Tests that obey the advice of messages, and check that it does no harm."""
