"""An operator who meets a problem of `ProblemCode`, and does what kingbus says."""

import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
import pytest

from kingbus.base.problems import PrometheusAlertRule, problem_kinds
from tests.support import installations, managed_drills, processes
from tests.support.cluster import KingbusNode, run_kingbus
from tests.support.printed_commands import assert_complete
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for

drills = pytest.mark.drills
"""`@drills("code", ...)`: the test fails unless an operator sees each code, and then sees it go."""

SEEN: set[str] = set()
SOLVED: set[str] = set()
"""The codes of the running test; tests/integration/problems/conftest.py judges them."""

_KEYS = {"code", "severity", "subject", "text", "action"}
_VERDICTS = {"warning": ("OK", 0), "degraded": ("DEGRADED", 1), "down": ("DOWN", 2)}
_PLACEHOLDER = re.compile(r"(?<=\s)(?:FILE|USER|NAME|URL|DIR|TOKEN|SET|HOST:PORT)(?=\s|$)")
_SQL = re.compile(r"(?:at|on) [^:]*(?::\d+)?: (.+)")


@dataclass(frozen=True, slots=True, kw_only=True)
class Seen:
    """An entry of `problems`, with what `doctor` adds."""

    code: str
    severity: str
    subject: str
    text: str
    action: str
    cause: str
    advice: str

    def choice(self, start: str) -> str:
        """The command in `doctor`'s advice that starts like this."""
        return printed(self.advice, start)


def printed(text: str, start: str) -> str:
    """The first command in a text that starts like this: in backticks, or the rest of a line."""
    found = re.search(rf"(?<=`){re.escape(start)}[^`]*|{re.escape(start)}[^`\n]*", text)
    assert found, f"no `{start}` in: {text}"
    return found[0]


def without_load(problems: list[dict[str, str]]) -> list[dict[str, str]]:
    """Leave out the problems that are true of any member while other tests crowd the machine."""
    return [each for each in problems if each["code"] not in {"member-starved", "disk-slow"}]


class Operator:
    """Has a shell whose `kingbus` asks `node`, and a Prometheus that scrapes it.

    `node` may be changed. `environment` is added to the shell's.
    """

    def __init__(self, node: KingbusNode, environment: Mapping[str, str] | None = None) -> None:
        self.node = node
        self.environment = dict(environment or {})

    def _variables(self) -> dict[str, str]:
        if "KINGBUS_LOGINS" in self.environment:
            return self.environment
        return {"KINGBUS_ADMIN": self.node.admin_url, **self.environment}

    def logs_in(self, token_file: Path) -> None:
        """From now on, commands know the cluster only from `kingbus login`."""
        self.environment["KINGBUS_LOGINS"] = str(self.node.directory / "logins.json")
        self.follows(f"kingbus login {self.node.admin_url} --token-file FILE", file=token_file)

    def _asks(self, *words: str) -> tuple[int, dict[str, Any]]:
        done = run_kingbus(*words, "--json", environment=self._variables())
        assert done.stdout, done.stderr
        answer = json.loads(done.stdout)
        managed_drills.note_unfit(answer)
        return done.returncode, answer

    def problems(self) -> list[dict[str, str]]:
        """Those of `status --json`. The verdict and the exit code must follow from them."""
        exit_code, status = self._asks("status", "--check")
        problems: list[dict[str, str]] = status["problems"]
        assert all(set(each) == _KEYS and all(each.values()) for each in problems), problems
        assert_complete(*(each["action"] for each in problems))
        verdicts = [_VERDICTS[each["severity"]] for each in problems]
        wanted = max(verdicts, key=lambda each: each[1], default=("OK", 0))
        assert (status["verdict"]["status"], exit_code) == wanted, (status["verdict"], problems)
        return problems

    def _waits(self, is_so: Callable[[set[str]], bool], what: str, seconds: float) -> Any:
        last: list[dict[str, str]] = []

        def ask() -> bool:
            last[:] = self.problems()
            return is_so({each["code"] for each in last})

        wait_for(ask, what=what, seconds=seconds, every=0.5, explain=lambda: last)
        return last

    def sees(self, code: str, *, severity: str = "", seconds: float = 60.0, is_exported: bool = True) -> Seen:
        """Wait until `status`, `doctor`, the metric and the alert all have it.

        `severity` is the table's, unless the problem is mild. A fault between the command and the node is not
        `is_exported`.
        """
        kind = problem_kinds()[code]
        severity = severity or kind.severity
        last: list[dict[str, str]] = []

        def in_status() -> dict[str, str] | None:
            last[:] = self.problems()
            wanted = (each for each in last if (each["code"], each["severity"]) == (code, severity))
            return next(wanted, None)

        what = f"{code} ({severity})"
        problem = wait_for(in_status, what=what, seconds=seconds, every=0.5, explain=lambda: last)
        assert problem is not None
        told = self._in_doctor(code)
        if kind.alert is not None and is_exported:
            self._is_alerted(kind.alert, f'kingbus_problem{{code="{code}",severity="{severity}"}}')
        SEEN.add(code)
        return Seen(**problem, cause=told["cause"] or "", advice=told["action"])

    def sees_in_doctor(self, code: str, *options: str, seconds: float = 60.0) -> Seen:
        """For what only `doctor` with these options can notice."""
        assert problem_kinds()[code].alert is None
        told = self._in_doctor(code, *options, seconds=seconds)
        SEEN.add(code)
        return Seen(
            code=code,
            severity=problem_kinds()[code].severity,
            subject=told["subject"],
            text=told["problem"],
            action=told["action"],
            cause=told["cause"] or "",
            advice=told["action"],
        )

    def _in_doctor(self, code: str, *options: str, seconds: float = 30.0) -> Any:
        last: list[dict[str, Any]] = []

        def told() -> dict[str, Any] | None:
            exit_code, answer = self._asks("doctor", *options)
            last[:] = answer["findings"]
            assert_complete(*(each["action"] for each in last))
            assert bool(exit_code) == bool(last), answer
            return next((each for each in last if each["code"] == code), None)

        what = f"{code} in doctor"
        return wait_for(told, what=what, seconds=seconds, every=0.5, explain=lambda: last)

    def _is_alerted(self, alert: PrometheusAlertRule, sample: str) -> None:
        samples: dict[str, float] = {}

        def is_exported() -> bool:
            samples.clear()
            samples.update(self.node.metrics())
            return samples.get(sample, 0) > 0

        wait_for(is_exported, what=sample, every=0.5, tolerate=(httpx.HTTPError,))
        _fires(alert, samples, self.node.directory / "alert.json")

    def types(self, command: str, *, seconds: float = 120.0) -> subprocess.CompletedProcess[str]:
        """Run a line in the shell, whatever comes of it. There is no terminal."""
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        return subprocess.run(
            ["/bin/sh", "-c", command],
            env={**processes.THIS_TREE.environment(), "PATH": path, **self._variables()},
            cwd=self.node.directory,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=seconds,
            check=False,
        )

    def follows(
        self, told: Seen | str, server: MySQLServer | None = None, *, file: Path | None = None, user: str = ""
    ) -> str:
        """Run an action, or a command that kingbus has printed, unchanged; returns the output.

        It is a `kingbus` command, with `file` and `user` for FILE and USER, or SQL for `server`. At a managed server,
        the SQL has only the rights of the provider's administrator.
        """
        action = told if isinstance(told, str) else told.action
        if server is not None:
            sql = _SQL.fullmatch(action)
            statements = (sql[1] if sql else action).split("; ")
            if server in managed_drills.SERVERS:
                managed_drills.follow_as_administrator(server, statements)
            else:
                for statement in statements:
                    server.execute(statement)
            return ""
        assert action.startswith("kingbus "), f"not a command: {action}"
        values = {"FILE": str(file or ""), "USER": user}

        def value(placeholder: re.Match[str]) -> str:
            assert values.get(placeholder[0]), f"{placeholder[0]} is left to guess in: {action}"
            return shlex.quote(values[placeholder[0]])

        done = self.types(_PLACEHOLDER.sub(value, action))
        assert done.returncode == 0, f"{action}\n{done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def was_told(self, seen: Seen, words: str) -> None:
        """The action is a sentence with these words. The drill then does that, and no more."""
        assert words in seen.action, seen

    def sees_no_more(self, code: str, *, seconds: float = 60.0) -> None:
        """Wait until this problem is gone, where others remain."""
        self._waits(lambda codes: code not in codes, f"the end of {code}", seconds)
        SOLVED.update(SEEN & {code})

    def is_ok(self, *, seconds: float = 60.0) -> None:
        """Wait for the verdict OK without any problem, also in the metric."""
        self._waits(lambda codes: not codes, "OK without problems", seconds)

        def exported() -> list[str]:
            samples = self.node.metrics().items()
            return [name for name, count in samples if count and "kingbus_problem{" in name]

        wait_for(lambda: not exported(), what="no kingbus_problem", every=0.5, explain=exported)
        SOLVED.update(SEEN)


def _fires(alert: PrometheusAlertRule, samples: Mapping[str, float], file: Path) -> None:
    """By conf/alerts.yaml, if a node exports these samples for as long as the table says."""
    series = []
    for name, value in {**samples, "up": 1.0}.items():
        metric, _, labels = name.removesuffix("}").partition("{")
        labels = ",".join(filter(None, ['job="kingbus",instance="node"', labels]))
        if not metric.endswith("_bucket"):
            series.append({"series": f"{metric}{{{labels}}}", "values": f"{value:f} {value:f}"})
    firing = {
        "expr": f'group(ALERTS{{alertname="{alert.name}",alertstate="firing"}})',
        "eval_time": alert.after,
        "exp_samples": [{"labels": "{}", "value": 1}],
    }
    test = {"interval": alert.after, "input_series": series, "promql_expr_test": [firing]}
    rules = [str(installations.REPOSITORY / "conf/alerts.yaml")]
    file.write_text(json.dumps({"rule_files": rules, "evaluation_interval": alert.after, "tests": [test]}))
    command = [installations.prometheus("promtool"), "test", "rules", str(file)]
    tested = subprocess.run(command, capture_output=True, text=True, check=False)
    assert tested.returncode == 0, f"{alert.name} does not fire\n{tested.stdout}{tested.stderr}"
