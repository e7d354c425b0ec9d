# SPDX-License-Identifier: Apache-2.0
"""Drives a headless Chromium as a user would: by the texts and labels that the page shows."""
import os
import re
import shutil

from qbdtest import SCALE, Failure, require, wait_until

try:
    from selenium import webdriver
except ImportError:
    webdriver = None

# These keep Chromium from contacting the internet, and from work that no test needs.
FLAGS = """--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking
    --disable-component-update --disable-sync --disable-dev-shm-usage --no-proxy-server
    --force-prefers-reduced-motion --window-size=1000,700
    --disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup,PreloadTopChromeWebUI""".split()

# A simulated key costs Chromium far more than this script does. The script still requires that a
# user can reach the element: it must accept the focus, which a hidden or disabled one does not.
USE = """
    const [selector, label, text] = arguments;
    const scope = [...document.querySelectorAll("dialog[open]")].at(-1) ?? document;
    const nameOf = (e) => e.getAttribute("aria-label") ?? (e.labels?.[0] ?? e).textContent;
    const element = [...scope.querySelectorAll(selector)].find((e) => nameOf(e) === label);
    element?.focus();
    if (document.activeElement !== element)
        return false;
    if (text === null) {
        element.click();
    } else {
        element.select();
        document.execCommand("insertText", false, text);
    }
    return true;"""

CHOOSE = """
    const [name, value] = arguments;
    const list = document.querySelector(`dialog[open] select[name=${name}]`);
    return list && Object.assign(list, { value }).value === value;"""

# The timer and the frame let the page draw the answer first.
NEXT_POLL = """
    const done = arguments[0];
    new PerformanceObserver((list, observer) => {
        if (list.getEntries().some((entry) => entry.name.endsWith("/v1/status"))) {
            observer.disconnect();
            setTimeout(() => requestAnimationFrame(() => done()));
        }
    }).observe({ type: "resource" });"""


def why_no_chromium():
    if not webdriver or not shutil.which("chromium") or not shutil.which("chromedriver"):
        return "it needs chromium, chromium-driver and python3-selenium"
    return None


def start_driver(t):
    """Returns the port of a chromedriver that ends with the test, together with its browser."""
    with open(t.path("chromedriver.log"), "w") as log:
        t.popen(["chromedriver", "--port=0"], stdout=log, stderr=log)

    def find_port():
        with open(t.path("chromedriver.log")) as log:
            return re.search(r"successfully on port (\d+)\.", log.read())

    return wait_until("chromedriver listens", find_port, 60)[1]


class Chromium:
    """Use it in a `with` statement, which prints the page's text after a failure."""

    def __init__(self, t, *flags):
        options = webdriver.ChromeOptions()
        options.binary_location = shutil.which("chromium")
        # Chromium's sandbox refuses to run as root.
        for flag in FLAGS + list(flags) + (["--no-sandbox"] if os.geteuid() == 0 else []):
            options.add_argument(flag)
        options.add_argument(f"--user-data-dir={t.path('chromium')}")
        options.set_capability("goog:loggingPrefs", {"browser": "SEVERE"})
        options.accept_insecure_certs = True  # Each cluster has its own CA.
        options.ignore_local_proxy_environment_variables()
        self.driver = webdriver.Remote(f"http://127.0.0.1:{start_driver(t)}", options=options)
        self.driver.set_script_timeout(60 * SCALE)

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        try:
            if kind is Failure:
                print(f"--- the page\n{self.text('body')}\n--- its console")
                print(*self.console_errors(), sep="\n")
        finally:
            self.driver.quit()

    def script(self, source, *args):
        return self.driver.execute_script(source, *args)

    def text(self, selector):
        """Returns the visible text of all elements that match."""
        return self.script(
            "return [...document.querySelectorAll(arguments[0])].map((e) => e.innerText).join()",
            selector,
        )

    def count(self, selector):
        return self.script("return document.querySelectorAll(arguments[0]).length", selector)

    def see(self, text, selector="body"):
        wait_until(f"{selector} shows '{text}'", lambda: text in self.text(selector), 60, 0.1)

    def miss(self, text, selector="body"):
        wait_until(f"{selector} lacks '{text}'", lambda: text not in self.text(selector), 60, 0.1)

    def use(self, selector, label, text):
        """Waits for an element with this text or label. An open dialog hides all others."""
        wait_until(f"'{label}' exists", lambda: self.script(USE, selector, label, text), 60, 0.1)

    def press(self, label):
        self.use("a, button", label, None)

    def fill(self, label, text):
        self.use("input", label, text)

    def choose(self, name, value):
        """Sets the list with this name in the open dialog."""
        wait_until(f"{name} offers '{value}'", lambda: self.script(CHOOSE, name, value), 60, 0.1)

    def confirm(self, label):
        self.press(label)
        wait_until("the dialog closes", lambda: self.count("dialog") == 0, 60, 0.1)

    def change(self, button, fields, confirmation):
        self.press(button)
        for label, text in fields.items():
            self.fill(label, text)
        self.confirm(confirmation)

    def value(self, name):
        """Waits for the field with this name in a dialog, and returns its text."""
        selector = f"dialog[open] [name={name}]"
        wait_until(f"the field {name} exists", lambda: self.count(selector), 60, 0.1)
        return self.script("return document.querySelector(arguments[0]).value", selector)

    def type(self, keys):
        """Sends real keys to the element that has the focus."""
        self.driver.switch_to.active_element.send_keys(keys)

    def emulate_width(self, pixels):
        """A window cannot be as narrow as a phone. The width 0 ends the emulation."""
        route = "POST", "/session/$sessionId/goog/cdp/execute"
        self.driver.command_executor._commands["devtools"] = route
        size = {"width": pixels, "height": 0, "deviceScaleFactor": 0, "mobile": pixels > 0}
        self.driver.execute(
            "devtools", {"cmd": "Emulation.setDeviceMetricsOverride", "params": size}
        )

    def wait_for_poll(self):
        """Returns when the page has just drawn a new status."""
        self.driver.execute_async_script(NEXT_POLL)

    def console_errors(self):
        """Returns the errors since the last call."""
        return [entry["message"] for entry in self.driver.get_log("browser")]

    def require_quiet_console(self, expected=None):
        """Chromium also logs each failed request. `expected` matches the deliberate ones."""
        for error in self.console_errors():
            require(expected and re.search(expected, error), f"the console has an error: {error}")
