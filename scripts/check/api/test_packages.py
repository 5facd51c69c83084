"""Tests the API checks of the packages. Run: python3 scripts/check/api/test_packages.py [CLASS]"""

import re
import shutil
import tempfile
import unittest
from pathlib import Path

import packages
import python_rules

# In each case, `«old|new»` marks what differs between two versions, and `¦` stands for `|`. The
# second value is part of an expected violation, or None if the change is allowed. `N` is renamed,
# so that all Python cases fit into one private module.
PYTHON_CASES = [
    ("«def N(): ...|»", "removed"),
    ("«N, _ = 1, 2|»", "removed"),
    ("«|def N(): ...»", None),
    ("«import os as N|»", None),
    ("N = ('a', «'b'|'c'»)", "lost the item b"),
    ("def N(a, «b=1|»): ...", "parameter b was removed"),
    ("def N(*, «a=1,|» b=1, **options): ...", "parameter a was removed"),
    ("def N(a, «**options|»): ...", "parameter options was removed"),
    ("def N(«a|b»): ...", "parameter a was removed"),
    ("def N(«a|b», /): ...", None),
    ("def N(«a, b|b, a»): ...", "has moved"),
    ("def N(a, «|*,» b): ...", "now keyword-only"),
    ("def N(a, «*,|» b): ...", None),
    ("def N(a, «|/»): ...", "now positional-only"),
    ("def N(a«=1|»): ...", "now required"),
    ("def N(a=«1|2»): ...", "default of a changed"),
    ("def N(a, «|b»): ...", "new required parameter b"),
    ("def N(a, «|b=1»): ...", None),
    ("def N(«|a=1,» *rest): ...", "takes a value from *args"),
    ("«|async »def N(): ...", "to async function"),
    ("def N(a: «int ¦ str|int»): ...", "narrowed"),
    ("def N(a: «Any|int»): ...", "narrowed"),
    ("def N(a: «Sequence|list»[str]): ...", "narrowed"),
    ("def N(a: Literal['x', «'y'|»]): ...", "narrowed"),
    ("def N(a: Callable[[«int|int ¦ str»], None]): ...", "narrowed"),
    ("_N = Union[int, «str|bytes»]\ndef N(a: _N): ...", "narrowed"),
    ("def N(a: «Optional[List[int]]|Sequence[int ¦ str] ¦ None»): ...", None),
    ("def N() -> int «|¦ None»: ...", "widened"),
    ("def N() -> int «¦ None|»: ...", None),
    ("class _N(TypedDict):\n a: int\n «b: int|»\ndef N(**_: Unpack[_N]): ...", "b was removed"),
    ("class _N(TypedDict):\n a: int\n «|b: int»\ndef N(**_: Unpack[_N]): ...", "new required"),
    ("@overload\ndef N(a: str): ...\n«@overload\ndef N(a: int): ...|»\ndef N(a): ...", "narrowed"),
    ("class N:\n def f(self, «a=1|»): ...", "parameter a was removed"),
    ("class N:\n def __init__(self, «a=1|»): ...", "parameter a was removed"),
    ("class N:\n «pass|def __init__(self, a): ...»", "new required parameter a"),
    ("class N:\n def __init__(self): self.«a|_a» = 1", "removed"),
    ("class N:\n def «_f|_g»(self): ...", None),
    ("class N:\n «def __len__(self): ...|pass»", "removed"),
    ("class N:\n «@classmethod|»\n def f(it): ...", "needs an instance"),
    ("class N:\n «a: int|@property\n def a(self) -> int: ...»", "no longer writable"),
    ("class N(«KeyError|Exception»): ...", "lost the base class KeyError"),
    ("class _N:\n def f(self, «a=1|»): ...\nclass N(_N): ...", "parameter a was removed"),
    ("class «N|_N»:\n def f(self): ...\n«|class N(_N): ...»", None),
    ("class _N:\n def f(self, «a=1|»): ...\ndef N() -> _N: ...", "parameter a was removed"),
    ("@dataclass\nclass N:\n a: int\n «|b: int»", "new required parameter b"),
    ("@dataclass\nclass N:\n a: int\n «|b: int = 0»", None),
    ("@dataclass\nclass N:\n a: int «|¦ None»", "widened"),
    ("class N(NamedTuple):\n a: int\n «|b: int = 0»", "breaks unpacking"),
]

PYTHON_IMPORTS = """
from __future__ import annotations
from dataclasses import dataclass
from typing import NamedTuple, TypedDict, Union, overload
"""

NODEJS_CASES = [
    ("«export|» function f(): void; export {};", "f: removed"),
    ("«export|» type A = 1; export {};", "A: removed"),
    ("class A {} export «|type» { A };", "A: removed"),
    ("«|export function f(): void;» export {};", None),
    ("export class A { «f(): void|» }", "A.f: removed"),
    ("export class A { «|private» f(): void }", "A.f: removed"),
    ("export class A { «static f(): void|» }", "A.f: removed"),
    ("export class A { «|private» constructor() }", "not callable"),
    ("export class A { #private; f(): A; «|g(): void» }", None),
    ("export class A { «|readonly» a: string }", "now readonly"),
    ("export class A { a: string «¦ null|» }", "narrowed"),
    ("export class A { readonly a: string «¦ null|» }", None),
    ("export class A { f(a: string «¦ number|»): void }", "A.f(a): narrowed"),
    ("export class A { f(a: string «|¦ number»): void }", None),
    ("export class A { constructor(a«?|»: string) }", "needs more arguments"),
    ("class A { «f(): void|» } export function f(): A; export {};", "A.f: removed"),
    ("export class A { #private } export class B {} export function f(): «A|B»;", "widened"),
    ("export function f(a: string, «b?: number|»): void;", "f(b): removed"),
    ("export function f(a: string, «|b?: number»): void;", None),
    ("export function f(a: «any|string»): void;", "narrowed"),
    ("export function f(a: «readonly|» string[]): void;", "narrowed"),
    ("export function f(a: «|readonly» string[]): void;", None),
    ("export function f(a: «Iterable|Array»<string>): void;", "narrowed"),
    ("export function f(...a: (string «¦ number|»)[]): void;", "narrowed"),
    ("export function f(a: Record<string, 1 «¦ 2|»>): void;", "narrowed"),
    ("export function f(a: { b?: 1; «c?: 1|» }): void;", "f(a).c: removed"),
    ("export function f(a: { b«?|»: 1 }): void;", "now required"),
    ("export function f(a: { b?: 1 «¦ undefined|» }): void;", "narrowed"),
    ("export function f(a?: { b: 1; «|c: 1» }): void;", "f(a).c: new required key"),
    ("export function f(a?: { b: 1; «|c?: 1» }): void;", None),
    ("export function f(a: Partial<{ b: 1 «¦ 2|» }> & { c: 1 }): void;", "f(a).b: narrowed"),
    ("export function f(): Promise<string «|¦ null»>;", "widened"),
    ("export function f(): «any|unknown»;", "widened"),
    ("export function f(): { a«|?»: 1 };", "now optional"),
    ("export function f(): [1, 2 «|¦ 3»];", "widened"),
    ("export function f(): { a: 1; «|b: 1» };", None),
    ("export function f(): «void|string»;", None),
    ("export function f(each: (a: string «|¦ null») => void): void;", "widened"),
    ("export function f(each: (a: 1, «b: 1|») => void): void;", "receives fewer arguments"),
    ("export function f(each: (a: 1, «|b: 1») => void): void;", None),
    ("export function f(each: () => «unknown|string»): void;", "narrowed"),
    ("export interface A { f(a: string «|¦ null»): void }", "widened"),
    ("export interface A { a: 1; «|b: 1» } export function f(): A;", "A.b: new required key"),
    ("export interface A { next?: A; a: 1 «¦ 2|» }", "A.a: narrowed"),
    ("export type A = 1 «|¦ 2»; export function f(): A;", "A: widened"),
    ("export function f(a: 1): 1; «export function f(a: 2): 2;|»", "narrowed"),
    ("«|export function f(a: 2): 2;» export function f(a: 1): 1;", None),
    ("«|export function f(a: number): 2;» export function f(a: 1): 1;", "widened"),
    ("export function f<T «|extends string»>(a: T): T; export function f(): 1;", "narrowed"),
    ("export function f<«T|U»>(a: «T|U»): «T|U»[];", None),
    ("export function f<T, U>(a: T, b: U): «T|U»;", "widened"),
    ("export function f<T>(a: T «|& object»): void;", "narrowed"),
    ("export function f<T«|, U»>(a: T): void;", "without a default"),
    ("export function f«|<T = string>»(): «string|T»;", None),
    ("export function f<T = «string|number»>(): T;", "changed its default"),
    ("export function f<«const|» T>(a: T): T;", "const"),
    ("export class A<T> { f(a: T «¦ null|»): void }", "narrowed"),
    ("export class A<out T> { readonly a: T } export function f(): A<1 «|¦ 2»>;", "widened"),
    ("export class A<in T> { f(a: T): void } export function f(): A<1 «¦ 2|»>;", "narrowed"),
    ("export class A<T> { f(): T; «|g: (a: T) => void» }", "no longer covariant"),
    (
        "type B = «1|2»; type A<T> = T extends B ? T : never; export function f<T>(a: A<T>): void;"
        "export {};",
        "computed type changed",
    ),
    ("export function f<T>(): { [K in keyof T]«|?»: T[K] };", "computed type changed"),
    ("export function f<T>(a: T, «|...b: T extends 1 ? [1] : []»): void;", "can be required"),
]


def version(source, index):
    return re.sub(r"«([^|]*)\|([^»]*)»", lambda match: match[index + 1], source).replace("¦", "|")


class Case(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.scratch = Path(tempfile.mkdtemp(prefix="raftq-api-test-"))
        cls.addClassCleanup(shutil.rmtree, cls.scratch)

    def write(self, name, text):
        path = self.scratch / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def mutate(self, file, pattern, replacement):
        text, count = re.subn(pattern, replacement, file.read_text(), count=1, flags=re.DOTALL)
        self.assertEqual(count, 1, f"{file.name} has changed: update this mutation")
        file.write_text(text)

    def judge(self, source, expected, found):
        with self.subTest(source):
            if expected is None:
                self.assertEqual(found, [])
            else:
                self.assertIn(expected, "\n".join(found))


class Python(Case):
    def compare(self, name, files):
        for index in (0, 1):
            for file, source in files.items():
                self.write(f"{name}-{index}/raftq/{file}", version(source, index))
        surfaces = (packages.python_surface(self.scratch / f"{name}-{index}") for index in (0, 1))
        return python_rules.violations(*surfaces)

    def test_rules(self):
        cases = (re.sub(r"N\b", f"N{at}x", it) for at, (it, _) in enumerate(PYTHON_CASES))
        source = PYTHON_IMPORTS + "\n".join(cases)
        found = self.compare("rules", {"__init__.py": "from ._a import *", "_a.py": source})
        for at, case in enumerate(PYTHON_CASES):
            self.judge(*case, [it for it in found if f"N{at}x" in it])

    def test_modules_and_exports(self):
        files = {
            "__init__.py": "from .«_a|_b» import moved\nlisted = 1\n«|__all__ = ['moved']»",
            "_a.py": "def moved(): ...",
            "_b.py": "def moved(): ...",
            "public.py": "«from ._a import moved\nown = 1|»",
        }
        expected = ["raftq.listed: missing from __all__", "raftq.public.own: removed"]
        self.assertEqual(self.compare("exports", files), expected)

    def test_a_removed_argument_of_the_real_package(self):
        package, file = self.scratch / "package", self.scratch / "file"
        shutil.copytree(packages.ROOT / "clients/python/raftq", package / "raftq")
        self.write("file/raftq.py", (packages.ROOT / "scripts/raftq.py").read_text())
        self.mutate(package / "raftq/_app.py", r"(def apply\(.*?)dry_run: [^,]*,", r"\1")
        self.mutate(file / "raftq.py", r"(class Client\b.*?def wait\(.*?),\s*timeout[^,)]*", r"\1")
        found = packages.check_python(package, file, self.scratch)
        expected = [
            f"{label} {release} raftq.{change} was removed"
            for label, change in [
                ("python", "App.apply: parameter dry_run"),
                ("raftq.py", "Client.wait: parameter timeout"),
            ]
            for release in packages.RELEASES
        ]
        # The application for Django inherits the first change.
        found = [it for it in packages.unexpected(found, "python") if "django" not in it]
        self.assertEqual(found, expected)

    def test_an_unused_exception_is_an_error(self):
        self.assertIn("remove from package_exceptions.txt", packages.unexpected([], "python")[0])


class Nodejs(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.package = packages.build_nodejs(cls.scratch)

    def test_rules(self):
        def declare(source):
            return re.sub(r"\b(class|function) ", r"declare \1 ", source)

        pairs = [
            [self.write(f"{at}-{index}.d.ts", declare(version(source, index))) for index in (0, 1)]
            for at, (source, _) in enumerate(NODEJS_CASES)
        ]
        results = packages.compare_declarations(self.package / "node_modules", pairs)
        self.assertEqual(len(results), len(NODEJS_CASES))
        for case, found in zip(NODEJS_CASES, results):
            self.judge(*case, found)

    def test_narrowed_types_of_the_real_package(self):
        dist = self.package / "dist"
        self.mutate(dist / "options.d.ts", r"(addrs: string) \| readonly string\[\]", r"\1")
        self.mutate(dist / "task.d.ts", r"map\(items: Iterable<A>", "map(items: A[]")
        found = packages.unexpected(packages.check_nodejs(self.package, self.scratch), "nodejs")
        expected = [
            f"nodejs {release} {path}"
            for release in packages.RELEASES
            for path in ("AppOptions.addrs", "Task.map(items)")
        ]
        # The subclass of Task inherits the second change.
        paths = [it.partition(": narrowed from ")[0] for it in found if "DeclaredTask" not in it]
        self.assertEqual(paths, expected)


if __name__ == "__main__":
    unittest.main()
