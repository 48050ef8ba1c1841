"""``operator_command``, ``operator_requests``, ``operator_statements``"""
