"""Headless Chromium for the tests of the status page, and a mock of the node that serves it."""

import shutil
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import pytest

import trio_raft

playwright = pytest.importorskip("playwright.sync_api", reason="needs playwright, from the extra dev")

FILES = Path(trio_raft.__file__).parent / "monitoring" / "page"
PATIENCE_MS = 30_000
WIDE, NARROW = 1280, 390

# The browser must neither call home nor look up a name.
OFFLINE = [
    "--disable-background-networking",
    "--disable-component-update",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
]

expect = playwright.expect
expect.set_options(timeout=PATIENCE_MS)


@contextmanager
def open_browser():
    """The system's Chromium. Playwright's own is never downloaded."""
    program = next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)
    if program is None:
        pytest.skip("needs Chromium (Debian: chromium)")
    with (
        playwright.sync_playwright() as driver,
        driver.chromium.launch(executable_path=program, args=[*OFFLINE, "--disable-gpu"]) as browser,
    ):
        yield browser


class Tab:
    """A page, with all that it has requested and complained about. Violations of the CSP are console errors."""

    def __init__(self, page):
        self.page = page
        self.requests, self.errors = [], []
        self.page.on("request", lambda request: self.requests.append(request))  # noqa: PLW0108  (takes no builtin)
        self.page.on("pageerror", lambda error: self.errors.append(str(error)))
        self.page.on(
            "console", lambda message: message.type in ("error", "warning") and self.errors.append(message.text)
        )

    def resize(self, width):
        self.page.set_viewport_size({"width": width, "height": 800})

    def __getitem__(self, selector):
        return self.page.locator(selector)

    def check(self, url, *, failed_requests=False):
        """It fits, was loaded once, has asked only below its own address, and has had no error."""
        assert self.page.evaluate("document.documentElement.scrollWidth") <= self.page.viewport_size["width"]
        overflowing = "cards => cards.filter(each => each.scrollWidth > each.clientWidth).map(each => each.id)"
        assert self[".card"].evaluate_all(overflowing) == []
        assert [each.url for each in self.requests if each.is_navigation_request()] == [url]
        assert [each.url for each in self.requests if not each.url.startswith(url)] == []
        assert [each for each in self.errors if not (failed_requests and each.startswith("Failed to load"))] == []


class MockedTab(Tab):
    """The test answers all requests, and the page's clock moves only in ``poll``.

    A new tab takes seconds of CPU time, so the tests share one, and each loads the page again.
    """

    URL = "http://127.0.0.1/some/prefix/"

    def __init__(self, page):
        super().__init__(page)
        self._waiting = []
        self.page.clock.install(time=0)
        self.page.clock.pause_at(3600)
        self.page.route("**/*", self._serve)

    def load(self, width=WIDE):
        self.page.goto("about:blank")
        for left_over in (self.requests, self.errors, self._waiting):
            left_over.clear()
        self.resize(width)
        self.page.goto(self.URL)

    def _serve(self, route):
        name = urlsplit(route.request.url).path.rpartition("/")[2] or "index.html"
        if name == "status":
            self._waiting.append(route)
        else:
            route.fulfill(path=FILES / name, headers={"Content-Security-Policy": "default-src 'self'"})

    def request(self, after=1.0):
        """Lets so many seconds pass at once, and returns the page's only open request for the status."""
        if self["#health"].text_content() != "Connecting…":
            self.page.clock.fast_forward(round(1000 * after))
        for _ in range(PATIENCE_MS // 10):
            if self._waiting:
                break
            self.page.wait_for_timeout(10)
        assert len(self._waiting) == 1
        return self._waiting.pop()

    def poll(self, status, after=1.0):
        """Answers the next request, and waits until the page shows the answer."""
        route = self.request(after)
        self["#source"].evaluate("source => source.replaceChildren()")
        route.fulfill(json=status)
        expect(self["#source"]).to_contain_text("Live")
