"""The part of APScheduler that its recipe uses; APScheduler itself ships no types."""

from datetime import datetime

class ThreadPoolExecutor:
    def __init__(self, max_workers: int = 10) -> None: ...
    def submit_job(self, job: object, run_times: list[datetime]) -> None: ...
