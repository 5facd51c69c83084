"""Translates a sequential program into a shell script, in which each list of ops is a function."""

from __future__ import annotations

import shlex

from language import CHILD_FAILED, RETRIED, SHORT_MS, TIMEOUT, Fails, Op, Ops, Program

EXIT_CODES = {"outage": 3, "declined": 4, "expired": 4, "http": 5, "slow": 124, "final": 9}
EXIT_CODES |= {TIMEOUT: 124, CHILD_FAILED: 8}

# The return code of a function that leaves its loop.
BREAK_CODE = 100

# A failed effect prints its kind, which a handler can read in the step's output.
EFFECT = f"""
effect() {{
    if [ "$2" = down ]; then
        ! grep -qxF '{RETRIED}' "$journal"
    else
        [ "$(grep -cxF -- "$1!" "$journal")" -lt "$2" ]
    fi || {{ echo "$1" >>"$journal"; return 0; }}
    echo "$1!" >>"$journal"
    echo "$3"
    echo "planned $3" >&2
    return "$4"
}}
"""


def final_codes(program: Program) -> str:
    kinds = ["final", "declined"] if program.is_declined_final else ["final"]
    return ",".join(str(EXIT_CODES[it]) for it in kinds)


class Script:
    """`caught` is the number of the enclosing `try`, whose variables hold the caught error."""

    def __init__(self, program: Program) -> None:
        self.program, self.functions, self.tries = program, [], 0

    def function(self, *lines: str) -> str:
        name = f"f{len(self.functions)}"
        self.functions.append("\n    ".join([f"{name}() {{", *(lines or [":"])]) + "\n}")
        return name

    def ops(self, ops: Ops, caught: int) -> str:
        return self.function(*(f"{self.command(op, caught)} || return" for op in ops))

    def step(self, op: Op) -> str:
        name, body = op["name"], self.ops(op["body"], 0)
        if op["fallback"] is None:
            return f'output=$(raftq step {name} -- sh "$0" {body})'
        body = self.function(f"{body} >&2 && echo yes || echo no")
        return self.function(
            f'output=$(raftq step {name} -- sh "$0" {body}) || return',
            f'[ "$output" = yes ] || {self.ops(op["fallback"], 0)}',
        )

    def try_(self, op: Op, caught: int) -> str:
        own = self.tries = self.tries + 1
        codes = "|".join(str(EXIT_CODES[it]) for it in op["catch"]) or "none"
        handler = self.ops(op["handler"], own)
        return self.function(
            self.ops(op["body"], caught),
            f"code_{own}=$? output_{own}=$output",
            f"case $code_{own} in",
            f"    0) {self.ops(op['otherwise'], caught)}; code_{own}=$? ;;",
            f"    {codes}) has_caught=1; {handler}; code_{own}=$? ;;",
            "esac",
            f"{self.ops(op['cleanup'], caught)} || return",
            f'return "$code_{own}"',
        )

    def call(self, op: Op) -> str:
        children = [self.ops(each, 0) for each in op["branches"]]
        flags = f"{op['name']} --within {op['ms']}ms"
        if not op["is_array"]:
            return f'raftq call {flags} -- sh "$0" {children[0]}'
        return f'printf "%s\\n" {" ".join(children)} | ' + (
            f'raftq call {flags} --each-line - -- sh "$0" {{line}}'
        )

    def if_(self, op: Op, caught: int) -> str:
        name = op["name"]
        test = {
            "seen": f"grep -qxF -e '{name}' -e '{name}!' \"$journal\"",
            "attempt": f'[ "$RAFTQ_ATTEMPT" -ge {op["least"]} ]',
            "cursor": f'[ "$cursor_{name}" -ge {op["least"]} ]',
            "caught": '[ -n "$has_caught" ]',
            "code": f'[ "$output_{caught}" = {name} ]',
            "response": f'[ "$output_{caught}" = {name} ]',
        }[op["test"]]
        body, otherwise = self.ops(op["body"], caught), self.ops(op["otherwise"], caught)
        return f"if {test}; then {body}; else {otherwise}; fi"

    def command(self, op: Op, caught: int) -> str:
        name = op.get("name", "")
        kind = op["op"]
        if kind == "do":
            times, kind = self.program.fails.get(name, Fails(0))
            times = "down" if times is None else times
            return f"effect {name} {times} {kind} {EXIT_CODES[kind]}"
        if kind == "pause":
            return f"sleep {op['ms'] / 1000}"
        if kind == "step":
            return self.step(op)
        if kind == "try":
            return self.try_(op, caught)
        if kind == "raise":
            return {
                "rethrow": f'return "$code_{caught}"',
                "error": "return 1",
                "final": f"return {EXIT_CODES['final']}",
                "retry": f"{{ raftq retry-after {SHORT_MS}ms; return 1; }}",
            }[op["how"]]
        if kind == "wait":
            signal = f" --signal {op['signal']}" if op["signal"] else ""
            return f"raftq wait-for {name} --within {op['ms']}ms{signal}"
        if kind == "sleep":
            return f"raftq sleep {name} {op['ms']}ms"
        if kind == "call":
            return self.call(op)
        if kind == "cursor":
            return f"cursor_{name}=$(raftq cursor {name} --default 0)"
        if kind == "save":
            value = f"$((cursor_{name} + 1))" if op["value"] is None else op["value"]
            return f'{{ cursor_{name}={value}; raftq cursor {name} "$cursor_{name}"; }}'
        if kind == "if":
            return self.if_(op, caught)
        if kind == "block":
            return self.block(op["body"], caught)
        if kind == "break":
            return f"return {BREAK_CODE}"
        raise ValueError(f"a script cannot express {op}")

    def block(self, ops: Ops, caught: int) -> str:
        leave = f'[ "$code" = {BREAK_CODE} ] || return "$code"'
        return self.function(self.ops(ops, caught), "code=$?", leave)


def translate(program: Program, journal: str) -> str:
    """The script's argument, if it has one, is the function of a step or a child."""
    script = Script(program)
    main = script.block(program.ops, 0)
    lines = [f"journal={shlex.quote(journal)}", EFFECT, *script.functions, f'"${{1:-{main}}}"', ""]
    return "\n".join(lines)
