"""What a member does while its state is in doubt.  ``_rules/trust.py`` has the table, ``trust/member_trust.py`` the value.

Reading order: ``refusal`` (a replay that differs), ``keeping`` (a state that is about to be replaced), ``advice`` (the
steps that ``status`` gives).
"""
