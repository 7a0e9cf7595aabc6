"""links.py SOURCE MANUAL: removes the dead links from MANUAL, a partial copy of the repository SOURCE.

A link to a file that the copy lacks becomes text with that file's path in the repository. An image is copied instead.
"""

import os
import re
import shutil
import sys
from functools import partial
from pathlib import Path

LINK = re.compile(r"(?P<image>!?)\[(?P<text>[^\[\]]*)\]\((?P<target>[^):#\s]+)(#[^)\s]*)?\)")


def resolve(source: Path, manual: Path, page: Path, link: re.Match[str]) -> str:
    path = os.path.normpath(page.parent.relative_to(manual) / link["target"])
    # Code such as `handlers[0](request)` also matches, but names no file.
    if (manual / path).exists() or not (source / path).exists():
        return link[0]
    if link["image"]:
        (manual / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(source / path, manual / path)
        return link[0]
    return f"{link['text']} (`{path}` in the source repository)"


def main() -> None:
    source, manual = map(Path, sys.argv[1:])
    for page in sorted(manual.rglob("*.md")):
        text = LINK.sub(partial(resolve, source, manual, page), page.read_text(encoding="utf-8"))
        page.write_text(text, encoding="utf-8")


if __name__ == "__main__":
    main()
