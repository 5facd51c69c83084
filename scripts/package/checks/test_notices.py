"""The third-party notices. test_debian.py and release.py find them in the packages."""

import json
import re
import runpy

from common import PACKAGE, Case, run

NAME = "THIRD-PARTY-NOTICES"
TEXT = (PACKAGE / NAME).read_text(encoding="utf-8")
SCRIPT = runpy.run_path(str(PACKAGE / "notices.py"))


class Notices(Case):
    def test_every_linked_crate_is_named(self) -> None:
        run(PACKAGE / "notices.py", "--check")
        with self.assertRaisesRegex(SystemExit, "out of date for ring 0.0, ring "):
            SCRIPT["check"](re.sub(r"Crate ring .*", "Crate ring 0.0", TEXT))

    def test_every_crate_cites_a_text(self) -> None:
        for entry in re.findall(r"(?m)^Crate .*\n.*", TEXT):
            self.assertRegex(entry, r"Licence: .*\[\d+\]")
            for number in re.findall(r"\[\d+\]", entry):
                self.assertIn(f"----- {number} -----", TEXT)

    def test_bundled_code_and_data_are_covered(self) -> None:
        owners = ["Daan Leijen", "Brian Smith", "BoringSSL", "fiat-crypto", "Unicode, Inc"]
        others = ["IANA Time Zone", "The Rust Project Developers", "Mozilla Public License"]
        self.assertEqual([it for it in owners + others if it not in TEXT], [])
        self.assertRegex(TEXT, r"MPL-2.0.*\n  Source: https://crates.io/.*/imbl/")

    def test_missing_text_is_an_error(self) -> None:
        (self.dir / "LICENSE").write_text("MIT OR Apache-2.0")
        package = {"name": "bare", "manifest_path": str(self.dir / "Cargo.toml")}
        for licence, found in [("MIT OR Apache-2.0", {}), ("MIT AND ISC", {"MIT": "text " * 200})]:
            with self.assertRaisesRegex(SystemExit, "bare lacks a licence text"):
                SCRIPT["crate_texts"](package | {"license": licence}, found)

    def test_manifests_include_the_file(self) -> None:
        wheel = (PACKAGE / "server/pyproject.toml").read_text()
        self.assertRegex(wheel, f'(?m)^license-files = .*"{NAME}"')
        self.assertIn(NAME, json.loads((PACKAGE / "server/package.json").read_text())["files"])
        image = (PACKAGE / "Containerfile").read_text().rpartition("\nFROM ")[2]
        [sources] = re.findall(r"(?m)^COPY (.*) /usr/share/doc/raftq/$", image)
        self.assertEqual(sources.split(), ["LICENSE-*", f"scripts/package/{NAME}"])
        context = (PACKAGE / "Containerfile.dockerignore").read_text().split()
        self.assertLessEqual({f"!{source}" for source in sources.split()}, set(context))
