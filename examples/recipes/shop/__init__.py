"""A Django project with flags, background jobs and a nightly job.  docs/recipes.md shows how to run it."""
