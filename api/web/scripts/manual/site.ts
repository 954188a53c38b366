// The files of the manual: static pages with a navigation, and the text for the search.
import { hash } from "node:crypto";
import type { Passage } from "../../src/manual/search.ts";
import { CONTENTS, escapeHtml, fileName, type Page, readManual, url } from "./pages.ts";

/** Names of bundled files under `/ui/`. */
interface Assets {
  script: string;
  style: string;
  icon: string;
}

interface Chapter {
  title: string;
  pages: Map<string, Page>;
}

/** Each heading of the table of contents is a chapter. A page belongs to the first one that links to it. */
function chaptersOf(pages: Map<string, Page>): Chapter[] {
  const chapters: Chapter[] = [];
  for (const { title, links } of pages.get(CONTENTS)?.sections.slice(1) ?? []) {
    const chapter: Chapter = { title, pages: new Map() };
    for (const { source } of links) {
      const page = pages.get(source);
      if (page && !chapters.some((earlier) => earlier.pages.has(source))) chapter.pages.set(source, page);
    }
    chapters.push(chapter);
  }
  return chapters;
}

function navigation(chapters: Chapter[], current: string): string {
  const entry = (source: string, { title, sections }: Page): string => {
    if (source !== current) return `<li><a href="${url(source)}">${escapeHtml(title)}</a>`;
    const headings = sections.filter(({ depth }) => depth === 2);
    const items = headings.map((heading) => `<li><a href="#${heading.anchor}">${escapeHtml(heading.title)}</a>`);
    return `<li><a href="#" aria-current="page">${escapeHtml(title)}</a><ul>${items.join("")}</ul>`;
  };
  const parts = chapters.map(({ title, pages }) => {
    const entries = [...pages].map(([source, page]) => entry(source, page));
    const open = pages.has(current) ? " open" : "";
    return `<details${open}><summary>${escapeHtml(title)}</summary><ul>${entries.join("")}</ul></details>`;
  });
  return parts.join("\n");
}

/** Pages for developers and the changelog repeat the words of the other pages, which answer most questions better. */
function weightOf(source: string): number {
  const isForUsers = /^(node\/docs|ansible)\//.test(source) && !/\/(README|changelog|architecture)\.md$/.test(source);
  return isForUsers ? 1 : 0.4;
}

function passagesOf(source: string, page: Page): Passage[] {
  return page.sections.map(({ depth, anchor, title, text }) => ({
    id: url(source, depth > 1 ? anchor : ""),
    page: page.title,
    heading: title,
    text,
    weight: weightOf(source),
  }));
}

/** Returns the files by their names under `/ui/`, in the order in which they can be installed. */
export function manualFiles({ script, style, icon }: Assets): Map<string, string | Buffer> {
  const { pages, attachments } = readManual();
  const chapters = chaptersOf(pages);
  const passages = JSON.stringify([...pages].flatMap(([source, page]) => passagesOf(source, page)));
  const passagesName = `assets/passages-${hash("sha256", passages).slice(0, 8)}.json`;
  const files = new Map<string, string | Buffer>([[passagesName, passages]]);
  for (const [source, contents] of attachments) files.set(fileName(source), contents);
  for (const [source, page] of pages) {
    // The script is not deferred, as it sets the theme before the first paint.
    const html = `<!doctype html>
<html lang="en" data-theme="light">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>${escapeHtml(page.title)} · Basalt</title>
<link rel="icon" href="/ui/${icon}">
<link rel="stylesheet" href="/ui/${style}">
<script src="/ui/${script}"></script>
</head>
<body>
<header>
<a class="skip" href="#main_text">Skip to content</a>
<button class="phone" popovertarget="main_contents">Contents</button>
<a class="home desktop" href="${url(CONTENTS)}">Basalt manual</a>
<search>
<input type="search" aria-label="Search the manual" placeholder="Search the manual" autocomplete="off" data-passages="/ui/${passagesName}">
<div class="results" tabindex="-1"><p role="status"></p><ol></ol></div>
</search>
<a href="/ui/">Console</a>
</header>
<nav id="main_contents" aria-label="Contents" popover>
${navigation(chapters, source)}
</nav>
<main id="main_text">
${page.html}</main>
</body>
</html>
`;
    files.set(fileName(source), html);
  }
  return files;
}
