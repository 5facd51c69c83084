"""Tests the API check on a small crate. Run: python3 scripts/check/api/test_api.py"""

import json
import re
import subprocess
import tempfile
import unittest
from pathlib import Path

from rules import violations
from signatures import UnknownFormat
from surface import read_items

NEW, GROWN, CHANGED = "new public path", "added to an exhaustive type", "changed from"

# Each case is a module of the crate, and `«old|new»` marks what differs between its two versions.
# The second value is part of the only expected violation, or None if the change is allowed.
EVERYWHERE = [
    ("pub struct A { pub a: u8, «|pub b: u8» }", GROWN),
    ("pub struct A(pub u8, «|pub u8»);", GROWN),
    ("pub enum A { B, «|C» }", GROWN),
    ("#[non_exhaustive] pub enum A { B { a: u8, «|b: u8» } }", GROWN),
    ("#[non_exhaustive] pub enum A { B(u8), «|C { a: u8 }» }", None),
    ("#[non_exhaustive] pub struct A { pub a: u8, «|pub b: u8» }", None),
    ("pub struct A { pub a: u8, «|b: u8» }", "new private field"),
    ("pub struct A «(u8);|{ a: u8, b: u8 }»", None),
    ("pub struct A «;|{}»", "unit constructor"),
    ("«|#[non_exhaustive]» pub struct A { pub a: u8 }", "newly non_exhaustive"),
    ("«|#[non_exhaustive]» pub enum A { B }", "newly non_exhaustive"),
    ("pub enum A { «|#[non_exhaustive]» B { a: u8 } }", "newly non_exhaustive"),
    ("pub struct A { pub a: Vec<«u8|u16»> }", CHANGED),
    ("pub fn f(a: &«|mut» u8) {}", CHANGED),
    ("pub fn f(a: std::«io|fmt»::Error) {}", CHANGED),
    ("pub «|async» fn f() {}", CHANGED),
    ("pub fn f<T: Clone «|+ Send»>(a: T) {}", CHANGED),
    ("pub fn f() -> impl Future<Output = u8> «+ Send|» { async { 1 } }", CHANGED),
    ("pub struct A<T>(T); impl<T«|: Copy»> A<T> { pub fn f() {} }", CHANGED),
    ("pub const A: «u8|u16» = 1;", CHANGED),
    ("pub type A = Box<dyn Fn(«u8|u16»)>;", CHANGED),
    ("pub fn f«<T: Copy + Send>(a: T)|<T>(b: T) where T: Send + Copy» {}", None),
    ("pub struct A; impl A { pub «|const» fn f() -> «A|Self» { A } }", None),
    ("pub «const|» fn f() {}", "const fn"),
    ("«#[derive(Clone)]|» pub struct A;", "Clone"),
    ("«|#[derive(Clone)]» pub struct A;", None),
    ("pub struct A(«u8|std::sync::MutexGuard<'static, u8>»);", "Send"),
    ("pub trait A { «|fn f(&self);» }", "new required item"),
    ("pub trait A { fn f(&self) «{}|;» }", "default for"),
    ("«pub|» fn f() {} pub mod f {}", "lost path"),
    ("pub struct A; «pub use A as B;|»", "lost path"),
    ("pub struct A { «pub|» a: u8, b: u8 } impl A { pub fn a() {} }", "lost member"),
    ("pub struct A; impl A { «pub|» fn f() {} }", "lost member"),
    ("mod m { pub struct A { «pub a: u8|» } } pub fn f(a: m::A) {}", "lost member"),
    ("mod m { pub struct A { «|pub a: u8» } } pub fn f(a: m::A) {}", None),
    ("«pub struct A;|mod m { pub struct B; } pub use m::B as A;» pub fn f(a: A) {}", None),
    ("«pub struct A;|mod m { pub struct A; } pub use m::*;» pub fn f(a: A) {}", None),
    ("mod m { pub fn f() {} } pub use m::*; «|pub fn f(a: u8) {}»", CHANGED),
    ("«|pub(crate) fn f() {}»", None),
    ("«|#[doc(hidden)] pub fn f() {}»", NEW),
    ("pub struct A; impl A { «|#[doc(hidden)] pub fn f() {}» }", NEW),
]
ADDITIONS = [
    "«|pub fn f() {}»",
    "«|pub mod m {}»",
    "pub struct Long; pub fn f(a: Long) {} «|pub use Long as A;»",
    "pub struct A { a: u8, «|pub b: u8» }",
    "pub struct Extensible; impl Extensible { «|pub fn f() {}» }",
    "pub trait A { «|fn f(&self) {}» }",
]
SUPPORTED = [
    *((source, None) for source in ADDITIONS),
    ("pub enum Extensible { A, «|B» }", GROWN),
    ("#[non_exhaustive] pub enum A { «|B,» C }", "C as isize == 0"),
    ("«|#[doc(hidden)]» pub fn f() {}", "no longer in the documentation"),
    ("#[doc(hidden)] pub mod m { pub struct A; } pub use m::A; «|impl A { pub fn f() {} }»", None),
]
HIDDEN = [
    *((source, NEW) for source in ADDITIONS),
    ("pub enum Extensible { A, «|B(u8)» }", None),
    ("pub struct Extensible { pub a: u8, «|pub b: u8, c: u8» }", None),
    ("#[derive(Default)] pub struct Extensible { pub a: u8, «|b: u8» }", "new private field"),
    ("pub struct Extensible { pub a: «u8|u16» }", CHANGED),
    ("pub const Extensible: [u8; «1|2»] = [0; _];", None),
    ("pub const Extensible: [u8; «2|1»] = [0; _];", CHANGED),
    ("pub const A: [u8; «1|2»] = [0; _];", CHANGED),
    ("pub struct Extensible(pub [u8; «1|2»]);", CHANGED),
    ("pub enum Extensible {} impl Extensible { pub const ALL: [u8; «1|2»] = [0; _]; }", None),
    ("«|mod m { pub struct B; }» pub enum Extensible { A, «|B(m::B)» }", None),
    ("pub struct A; «|pub use A as Restored;»", None),
]


def document(source, version):
    with tempfile.TemporaryDirectory() as folder:
        command = [Path(__file__).resolve().with_name("rustdoc-json"), "-", "--edition=2024"]
        command += ["--crate-name=demo", "--crate-type=lib", "--out-dir", folder]
        source = re.sub(r"«(.*?)\|(.*?)»", lambda match: match[version], source)
        subprocess.run(command, input=source.encode(), check=True)
        return json.loads(Path(folder, "demo.json").read_bytes())


def compare(source, *exceptions):
    released = read_items(document(source, 1))
    return violations(released, read_items(document(source, 2), released), *exceptions)


class Rules(unittest.TestCase):
    def check(self, attribute, cases):
        modules = {f"m{number}x": case for number, case in enumerate(cases)}
        # A type without a path is reported by its name alone, so the name identifies the case too.
        sources = {name: re.sub(r"\bA\b", f"A{name}", it) for name, (it, _) in modules.items()}
        found = compare(
            "\n".join(f"{attribute} pub mod {name} {{ {it} }}" for name, it in sources.items()),
            {f"demo::{name}::Extensible" for name in modules},
            {f"demo::{name}::Restored" for name in modules},
        )
        for name, (source, expected) in modules.items():
            with self.subTest(source):
                own = [message for message in found if name in message]
                self.assertEqual(len(own), 1 if expected else 0, own)
                self.assertIn(expected or "", "".join(own))

    def test_supported_items(self):
        self.check("", EVERYWHERE + SUPPORTED)

    def test_hidden_items(self):
        self.check("#[doc(hidden)]", EVERYWHERE + HIDDEN)

    def test_a_copy_does_not_replace_an_alias(self):
        found = compare("pub struct A; pub «use A as|struct» B;")
        self.assertIn("demo::B: no longer the same type as demo::A", found)

    def test_an_unknown_format_is_rejected(self):
        with self.assertRaisesRegex(UnknownFormat, "format version is 1000"):
            read_items({"format_version": 1000})


if __name__ == "__main__":
    unittest.main()
