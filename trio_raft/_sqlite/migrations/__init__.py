"""``guards``, ``migration_files``, ``migrations``, ``repeated_writes``, ``script_statements``, ``temporary_tables``"""
