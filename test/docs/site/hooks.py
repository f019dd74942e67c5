"""MkDocs hooks that turn pages written for a code host into a site. Run them with `make docs`."""

import itertools
import logging
import os
import posixpath
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from markdown_it import MarkdownIt
from mkdocs.exceptions import PluginError
from mkdocs.structure.files import File

ROOT = Path(__file__).resolve().parents[3]
TOOLS = Path(os.environ["DOCS_TOOLS"])

GO_PACKAGES = [
    "pkg/app",
    "pkg/blob",
    "pkg/s3blob",
    "pkg/client",
    "pkg/protocol",
    "pkg/filter",
    "pkg/natsauth",
    "pkg/scope",
    "pkg/waybilltest",
]
PYTHON_MODULES = ["waybill", "waybill.testing", "waybill.django"]
TYPESCRIPT_MODULES = {"index": "@waybill-mq/client", "testing": "@waybill-mq/client/testing"}
ASSETS = {
    "assets/logo.svg": ROOT / "services/gateway/internal/console/assets/icon.svg",
    "assets/mermaid.js": TOOLS / "node_modules/mermaid/dist/mermaid.min.js",
    "assets/site.css": ROOT / "test/docs/site/site.css",
}
TABS = {"sh": "CLI", "go": "Go", "python": "Python", "ts": "TypeScript"}

# A link's target is the second group. The other alternatives skip code.
LINK = re.compile(r"(?ms)^[ \t]*(`{3,}).*?^[ \t]*\1|`[^`\n]*`|(?<=\]\()([^\s)#:]+)(?=[#)])")
COMMONMARK = MarkdownIt().enable("table")
log = logging.getLogger("mkdocs.hooks")


def on_files(files, config):
    """Add the assets, the API references, and the files outside docs/ to which a page links."""
    for uri, path in ASSETS.items():
        files.append(File.generated(config, uri, abs_src_path=str(path)))
    pending = [(f"docs/{file.src_uri}", file) for file in files.documentation_pages()]
    while pending:
        path, file = pending.pop()
        file.content_string, targets = relink(file.content_string, path, file.src_uri)
        for target in targets:
            if not files.get_file_from_path(uri := uri_of(target)):
                source, text = outside_page(target)
                files.append(page := File.generated(config, uri, content=text))
                pending.append((source, page))

    references = []
    for language, pages in {"Go": go_api(), "Python": python_api(), "TypeScript": typescript_api()}.items():
        entries = []
        for name, title, text in pages:
            uri = f"api/{language.lower()}/{name}.md"
            files.append(File.generated(config, uri, content=f"---\nsearch:\n  boost: 0.5\n---\n# {title} ({language})\n\n{text}"))
            entries.append({title: uri})
        references.append({language: entries})
    config.nav = [*navigation(files.get_file_from_path("README.md").content_string), {"API": references}]
    return files


def on_page_markdown(markdown, page, **_):
    if page.file.src_uri.startswith(("design/", "development/", "repository/")):
        page.meta.setdefault("search", {"boost": 0.3})  # rank the guides and references first
    return group_tabs(convert_commonmark(markdown))


def on_page_content(html, page, files, **_):
    """Load Mermaid on pages with a diagram. The theme would otherwise request it from a CDN."""
    if page.file.src_uri.startswith("api/"):
        return f'<div class="api">{html}</div>'  # for site.css
    if 'class="mermaid"' not in html:
        return html
    return f'{html}<script src="{files.get_file_from_path("assets/mermaid.js").url_relative_to(page.file)}"></script>'


def navigation(index):
    """Return a section for each heading of the index, with the pages to which the text below it links first."""
    sections = top = current = [{"Home": ["README.md", {"Overview": uri_of("README.md")}]}]
    seen = {"README.md"}
    for level, title, uri in re.findall(r"(?m)^(###?) (.+)|\]\(([^\s)#:]+\.md)[#)]", index):
        if level == "##":
            sections.append({title: (top := (current := []))})
        elif level:
            top.append({title: (current := [])})
        elif current is not sections and uri not in seen:
            seen.add(uri)
            current.append(uri)
    return sections


def uri_of(path):
    """Return the site's source file for a path in the repository."""
    if path.startswith("docs/"):
        return path.removeprefix("docs/")
    if (ROOT / path).is_dir():
        path += "/README.md"
    # MkDocs omits names that start with a dot.
    return "repository/" + re.sub(r"(^|/)\.", r"\1dot-", path).removesuffix(".md") + ".md"


def relink(text, path, uri):
    """Point the links of the page at path to the site's files. Returns the text and the targets outside docs/."""
    targets = []

    def replace(match):
        if not match[2]:
            return match[0]
        target = posixpath.normpath(posixpath.join(posixpath.dirname(path), match[2]))
        if target.startswith("..") or not (ROOT / target).exists():
            log.warning("%s links to %s, which is not in the repository", path, match[2])
            return match[0]
        if not target.startswith("docs/"):
            targets.append(target)
        return posixpath.relpath(uri_of(target), posixpath.dirname(uri) or ".")

    return LINK.sub(replace, text), targets


def outside_page(path):
    """Return the path against which its links resolve, and the Markdown of a page for a file or directory."""
    heading = f"---\nsearch:\n  exclude: true\n---\n# {path}\n\n"
    if (ROOT / path).is_dir():
        if not (ROOT / (readme := f"{path}/README.md")).exists():
            # An untracked file could hold a secret.
            tracked = run("git", "-c", f"safe.directory={ROOT}", "ls-files", cwd=ROOT / path).splitlines()
            names = sorted({name.partition("/")[0] for name in tracked})
            return readme, heading + "".join(f"- [`{name}`]({name})\n" for name in names)
        path = readme
    text = (ROOT / path).read_text("utf-8")
    if path.endswith(".md"):
        return path, text
    language = {".mts": "ts", ".mk": "make"}.get(suffix := Path(path).suffix, suffix[1:])
    return path, f"{heading}``````{language}\n{text.rstrip()}\n``````\n"


def convert_commonmark(text):
    """Rewrite the lists and tables that Python-Markdown would read differently from a code host."""
    lines = text.split("\n")
    indents, needs_gap = [0] * len(lines), set()
    for token in COMMONMARK.parse(text):
        start, end = token.map or (0, 0)
        if token.type == "list_item_open":  # its contents must be indented by four spaces
            width = len(token.info + token.markup) + 1
            for number in range(start + 1, end):
                indents[number] += 4 - width
            if any(not line.strip() or line.lstrip().startswith("```") for line in lines[start:end]):
                needs_gap.add(end)
        elif token.type in ("bullet_list_open", "ordered_list_open", "table_open", "fence"):
            if token.level == 0 or token.type == "table_open":
                needs_gap.add(start)
        elif token.type == "tr_open":
            lines[start] = re.sub(r"`[^`]*`", lambda code: code[0].replace(r"\|", "|"), lines[start])
    return "\n".join(
        "\n" * (number in needs_gap and bool(lines[number - 1].strip())) + " " * indents[number] + line
        for number, line in enumerate(lines)
    )


def group_tabs(text):
    """Turn adjacent code blocks in different SDK languages into tabs."""
    lines = text.split("\n")
    blocks = [token for token in COMMONMARK.parse(text) if token.level == 0]
    for is_tab, group in itertools.groupby(blocks, lambda token: token.type == "fence" and token.info in TABS):
        tokens = list(group)
        languages = [token.info for token in tokens]
        if is_tab and len(set(languages)) == len(languages) and len(set(languages) - {"sh"}) > 1:
            for token in tokens:
                start, end = token.map
                lines[start:end] = ["    " + line for line in lines[start:end]]
                lines[start] = f'=== "{TABS[token.info]}"\n\n{lines[start]}'
    return "\n".join(lines)


def run(*command, cwd=ROOT):
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True)
    if done.returncode:
        raise PluginError(f"{Path(command[0]).name} failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def go_api():
    for package in GO_PACKAGES:
        yield Path(package).name, Path(package).name, run("go", "run", "./test/docs/site/godoc", package)


def python_api():
    return [(module, module, f"::: {module}\n") for module in PYTHON_MODULES]


def typescript_api():
    with tempfile.TemporaryDirectory(dir=TOOLS) as work:  # below the dependencies, and outside the checkout
        shutil.copytree(ROOT / "sdk/typescript/src", f"{work}/src")
        shutil.copy(ROOT / "sdk/typescript/package.json", work)
        # TypeDoc needs TypeScript 6, which does not know ES2026. typedoc.json skips its type check for the same reason.
        tsconfig = (ROOT / "sdk/typescript/tsconfig.json").read_text("utf-8")
        Path(work, "tsconfig.json").write_text(tsconfig.replace("ES2026", "ESNext"), "utf-8")
        entry_points = [f"src/{name}.ts" for name in TYPESCRIPT_MODULES]
        run(TOOLS / "node_modules/.bin/typedoc", "--options", ROOT / "test/docs/site/typedoc.json", "--tsconfig", "tsconfig.json",
            "--out", "out", *entry_points, cwd=work)
        for name, title in TYPESCRIPT_MODULES.items():  # a page named index would be the directory's own page
            text = Path(work, "out", f"{name}.md").read_text("utf-8").replace("](index.md", "](client.md")
            # These sections add little, and can link to an internal constructor.
            yield Path(title).name, title, re.sub(r"(?m)^#+ (Overrides|Inherited from)\n\n.+\n", "", text)
