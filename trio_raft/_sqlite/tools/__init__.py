"""``exporting``, ``importing``, ``offline``, ``vacuuming``"""
