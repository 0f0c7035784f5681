"""MkDocs hooks. The site has the layout of the repository, so the same links work in both."""

import os
import re
import subprocess
from pathlib import Path

from mkdocs.structure.files import File, Files, InclusionLevel

ROOT = Path(__file__).resolve().parents[2]
API = ROOT / "build-site/api"  # written by tools/site.sh
GUIDES = ("*.md", "docs/**/*.md", "bindings/*/README.md")
MAN_PAGES = [path for path in ROOT.glob("man/*.[1-9]") if not path.read_bytes().startswith(b".so")]
REFERENCES = {
    "bindings/python/README.md": "python.md",
    "bindings/node/README.md": "node/pawl-lock.md",
    "bindings/java/README.md": "java/pawl/package-summary.html",
    "bindings/go/README.md": "go.md",
}
RELATIVE_LINK = re.compile(r"(?<=\]\()[\w./-]+(?=[#)])")


def man_title(path):
    return f"{path.stem}({path.suffix[1:]})"


def site_path(path):
    """Returns the location of a file or directory among the site's sources."""
    if path.is_dir():
        return path / "README.md"
    if path.suffix in (".md", ".png", ".svg", ".css"):
        return path
    # Browsers would download source files instead of showing them.
    return path.with_name(path.name + (".md" if path in MAN_PAGES else ".txt"))


def render_man_page(path):
    html = subprocess.check_output(["mandoc", "-Thtml", "-Ofragment", path], encoding="utf-8")
    html = html[html.index("<section") : html.rindex("</section>")]
    html = re.sub(r'</?section.*?>|<a class="permalink".*?>(.*?)</a>', r"\1", html, flags=re.S)
    targets = {man_title(page): f"{page.name}.html" for page in MAN_PAGES}

    def reference(match):
        title = match[1]
        return f'<a href="{targets[title]}">{title}</a>' if title in targets else title

    def heading(match):
        """Only Markdown headings appear in the table of contents and in search results."""
        level = "##" if match[1] == "Sh" else "###"
        return f'\n\n<div id="{match[2]}"></div>\n\n{level} {" ".join(match[3].split())}\n\n'

    html = re.sub(r'<a class="Xr">(.*?)</a>', reference, html)
    html = re.sub(r'<h\d class="(S[hs])" id="(.*?)">(.*?)</h\d>', heading, html, flags=re.S)
    return f"# {man_title(path)}\n{html}"


def render(path, pending):
    """Returns the content for site_path(path), and adds the targets of its links to `pending`."""
    if path in MAN_PAGES:
        return render_man_page(path)
    if path.is_file() and path.suffix != ".md":
        return path.read_bytes()

    page = site_path(path)
    if page.exists():
        text = page.read_text(encoding="utf-8")
    else:
        names = sorted(entry.name for entry in path.iterdir() if entry.is_file())
        text = f"# {path.relative_to(ROOT)}\n\n" + "".join(f"- [{n}]({n})\n" for n in names)

    def rewrite_link(match):
        target = (page.parent / match[0]).resolve()
        if not target.exists():
            return match[0]  # MkDocs reports it.
        pending.append(target)
        return os.path.relpath(site_path(target), page.parent)

    # Python-Markdown accepts only one word after a code fence.
    text = re.sub(r"^```\w+ .*", "```text", text, flags=re.M)
    # On a phone, a figure's labels are small. A tap opens it alone.
    text = re.sub(r"^!\[.*\](\(.*\))$", r"[\g<0>]\1", text, flags=re.M)
    return RELATIVE_LINK.sub(rewrite_link, text)


def on_config(config):
    pages = sorted(MAN_PAGES, key=lambda path: (path.suffix, path.stem))
    config.nav.insert(-1, {"Manual pages": [f"man/{path.name}.md" for path in pages]})


def on_files(files, config):
    """Replaces docs/ with the guides, the man pages, what they link to, and the API reference."""
    site = Files(file for file in files if file.src_dir != config.docs_dir)
    pending = MAN_PAGES + [path for pattern in GUIDES for path in ROOT.glob(pattern)]
    pending.append(ROOT / "tools/site/style.css")

    while pending:
        path = pending.pop()
        uri = site_path(path).relative_to(ROOT).as_posix()
        if site.get_file_from_path(uri):
            continue

        file = File.generated(config, uri, content=render(path, pending))
        if path.is_dir() and not site_path(path).exists():
            file.inclusion = InclusionLevel.NOT_IN_NAV
        site.append(file)

    for path in API.rglob("*.*"):
        uri = path.relative_to(API.parent).as_posix()
        site.append(File.generated(config, uri, abs_src_path=str(path)))
    return site


def on_page_markdown(markdown, page, **_):
    # A search for StaleToken finds the guides first, because they say what to do. The factor is so
    # small because a title counts 1,000 times as much as text.
    if page.file.src_uri.startswith("api/"):
        page.meta["search"] = {"boost": 0.0001}

    # The repository has no generated pages, so a guide gets this link only on the site.
    if reference := REFERENCES.get(page.file.src_uri):
        return markdown.replace("\n", f"\n\n[API reference](../../api/{reference})\n", 1)
    return markdown
