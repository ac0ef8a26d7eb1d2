"""Chromium without a window, steered by its DevTools protocol over a pair of pipes."""

import base64
import contextlib
import fcntl
import itertools
import json
import os
import shutil
import subprocess
import tempfile
import time

PATIENCE_S = 60  # As in cluster.py.
NAME = next(filter(shutil.which, ("chromium", "chromium-browser", "google-chrome")), None)


class Browser:
    """One page at a time; a context manager."""

    def __init__(self, width=1280, height=800, dark=False):
        self.profile = tempfile.mkdtemp(prefix="tollgate-browser-")
        to_read, self.commands = os.pipe()
        self.answers, to_write = os.pipe()
        # The protocol is spoken on the descriptors 3 and 4. First the pipes get free descriptors above those.
        high_read, high_write = (fcntl.fcntl(end, fcntl.F_DUPFD_CLOEXEC, 5) for end in (to_read, to_write))
        script = f'exec 3<&{high_read} 4>&{high_write}; exec "$@"'
        options = ["--headless=new", "--disable-gpu", "--disable-dev-shm-usage", "--remote-debugging-pipe"]
        options += ["--no-sandbox"] if os.geteuid() == 0 else []  # Chromium's sandbox does not start as root.
        options += [f"--user-data-dir={self.profile}", f"--window-size={width},{height}", "--hide-scrollbars", "--no-first-run"]
        options += ["--disable-background-networking", "--disable-component-update", "--disable-sync", "about:blank"]
        command = ["bash", "-c", script, "bash", NAME, *options]
        quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        self.process = subprocess.Popen(command, pass_fds=(high_read, high_write), **quiet)
        for end in (to_read, to_write, high_read, high_write):
            os.close(end)
        self.numbers, self.unread, self.session, self.problems = itertools.count(1), b"", None, []
        self.width, self.height, self.dark = width, height, dark
        self.attach(next(of for of in self.send("Target.getTargets")["targetInfos"] if of["type"] == "page"))

    def replace_page(self):
        """Closes the page, and opens a blank page without its session storage, scripts and problems."""
        self.session = None
        blank = self.send("Target.createTarget", url="about:blank")
        self.send("Target.closeTarget", targetId=self.target)
        self.attach(blank)
        self.problems = []

    def attach(self, page):
        self.target = page["targetId"]
        self.session = self.send("Target.attachToTarget", targetId=self.target, flatten=True)["sessionId"]
        for domain in ("Page", "Runtime", "Log"):
            self.send(f"{domain}.enable")
        scheme = {"name": "prefers-color-scheme", "value": "dark" if self.dark else "light"}
        self.send("Emulation.setEmulatedMedia", features=[scheme])
        size = {"width": self.width, "height": self.height}
        self.send("Emulation.setDeviceMetricsOverride", **size, deviceScaleFactor=1, mobile=self.width < 600)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        for end in (self.commands, self.answers):
            os.close(end)
        with contextlib.suppress(OSError):
            shutil.rmtree(self.profile)

    def send(self, method, **parameters):
        """Calls a method of the protocol. What the page complains of meanwhile is kept."""
        number = next(self.numbers)
        message = {"id": number, "method": method, "params": parameters}
        if self.session:
            message["sessionId"] = self.session
        os.write(self.commands, json.dumps(message).encode() + b"\0")
        while True:
            answer = self.receive()
            if answer.get("id") == number:
                assert "error" not in answer, answer
                return answer["result"]
            if answer.get("sessionId") != self.session:
                continue  # A late event of a page that was closed.
            if answer.get("method") == "Runtime.exceptionThrown":
                self.problems.append(answer["params"]["exceptionDetails"])
            if answer.get("method") == "Log.entryAdded" and answer["params"]["entry"]["level"] == "error":
                self.problems.append(answer["params"]["entry"])

    def receive(self):
        while b"\0" not in self.unread:
            more = os.read(self.answers, 1 << 20)
            assert more, "the browser has ended"
            self.unread += more
        message, _, self.unread = self.unread.partition(b"\0")
        return json.loads(message)

    def open(self, address):
        self.send("Page.navigate", url=address)

    def evaluate(self, script):
        """The value of an expression in the page."""
        answer = self.send("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in answer, answer
        return answer["result"].get("value")

    def until(self, script):
        """Waits until an expression is true, and returns its value. That of an element is an empty dictionary."""
        deadline = time.monotonic() + PATIENCE_S
        while (value := self.evaluate(script)) in (None, False, ""):
            assert time.monotonic() < deadline, f"{script} is not so: {self.evaluate('document.body.innerText')}"
            time.sleep(0.1)
        return value

    def press(self, key, text=""):
        """Presses a key, such as Tab or Enter."""
        code = {"Tab": 9, "Enter": 13}[key]
        for kind in ("keyDown", "keyUp"):
            self.send("Input.dispatchKeyEvent", type=kind, key=key, code=key, windowsVirtualKeyCode=code, text=text)

    def screenshot(self, path):
        picture = self.send("Page.captureScreenshot", format="png")["data"]
        with open(path, "wb") as file:
            file.write(base64.b64decode(picture))


def until_text(page: Browser, selector: str, text: str) -> None:
    """Waits until an element shows the text. All white space counts as one space."""
    page.until(f"document.querySelector({selector!r})?.innerText.split(/\\s+/).join(' ').includes({text!r})")


def forget_failed_requests(page: Browser) -> None:
    """The browser logs each request that fails, also if the page handles that."""
    page.problems = [problem for problem in page.problems if problem.get("source") != "network"]
