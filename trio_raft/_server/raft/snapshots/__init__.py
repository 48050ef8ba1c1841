"""``receiving``, ``sending``, ``taking``"""
