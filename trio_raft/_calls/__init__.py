"""What callers and servers both need for a call.  Nothing here knows ``Server``.

Reading order: ``machine_types``, ``machine_kinds``, ``command_codec``, ``command_encoder``, ``arguments``,
``argument_types``, ``bulk_copy``, ``outcome_codec``, ``rejection_codec``, ``rejection_outlines``, ``method_results``,
``answer_limit``, ``tickets``, ``session``, ``command_key``, ``session_table``, ``leader_calls``, ``leader_outcomes``,
``versions``, ``while_leading``, ``published``, ``subscription``, ``subscriber_calls``, ``misplaced``.
"""
