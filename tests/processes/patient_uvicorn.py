"""Uvicorn, which replaces a worker only when its process has ended.

With a short timeout for its health check, it would kill slow workers on a busy machine.  With a long one, it would wait
for all of that time if a worker is killed during a check.
"""

import uvicorn
from uvicorn.supervisors.multiprocess import Process

if __name__ == "__main__":
    assert callable(Process.ping)
    Process.ping = lambda *_, **__: True
    uvicorn.main()
