"""The functions that ``upload_queue.py`` imports, with a constant that only they name."""

CANCELLED = "(cancelled)"


def strike(jobs, name):
    jobs[jobs.index(name)] = CANCELLED


def waiting(jobs):
    return [job for job in jobs if job is not CANCELLED]
