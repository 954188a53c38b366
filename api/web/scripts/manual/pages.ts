// Renders the Markdown of the manual, and of all files in the source tree that it links to.
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { Marked, Renderer } from "marked";

const TREE = join(import.meta.dirname, "../../../..");
const DOCS = "node/docs";
export const CONTENTS = `${DOCS}/README.md`;

/** A heading, and what follows it up to the next one. */
export interface Section {
  depth: number;
  anchor: string;
  title: string;
  text: string;
  /** Targets of the links, as paths in the source tree. */
  links: { source: string; anchor: string }[];
}

export interface Page {
  title: string;
  html: string;
  sections: Section[];
}

/** Pages and other files, by their paths in the source tree. */
export interface Manual {
  pages: Map<string, Page>;
  attachments: Map<string, Buffer>;
}

/** Returns the name under `/ui/` of a file of the source tree. */
export function fileName(source: string): string {
  const name = source.replace(`${DOCS}/`, "").replace(/README\.md$/, "index.md");
  return `manual/${name.replace(/\.md$/, ".html")}`;
}

export function url(source: string, anchor = ""): string {
  return `/ui/${fileName(source)}${anchor && `#${anchor}`}`;
}

const ENTITIES = { "&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&quot;", "'": "&#39;" };

export function escapeHtml(text: string): string {
  return Object.entries(ENTITIES).reduce((result, [character, entity]) => result.replaceAll(character, entity), text);
}

function plainText(html: string): string {
  const text = html.replace(/<[^>]*>/g, "").replace(/\s+/g, " ");
  const entities = Object.entries(ENTITIES);
  return entities.reduceRight((result, [character, entity]) => result.replaceAll(entity, character), text).trim();
}

/** Returns the anchor that GitHub gives to a heading, so that a link works in both places. */
function anchorOf(title: string, earlier: Section[]): string {
  const words = title.toLowerCase().replace(/[^\p{L}\p{M}\p{N}_ -]/gu, "");
  const base = words.replaceAll(" ", "-");
  let anchor = base;
  for (let number = 1; earlier.some((section) => section.anchor === anchor); number++) anchor = `${base}-${number}`;
  return anchor;
}

// The keyboard can only scroll a code block or a table that takes the focus.
const markdown = new Marked({
  renderer: {
    code: ({ text }) => `<pre tabindex="0"><code>${escapeHtml(text.trimEnd())}</code></pre>\n`,
    table(token) {
      return `<div class="table" tabindex="0">${Renderer.prototype.table.call(this, token)}</div>\n`;
    },
    // The pages share their origin with the console, so they get no markup but that of Markdown.
    html: ({ text }) => (text.startsWith("<!--") ? "" : escapeHtml(text)),
  },
});

function render(source: string): Page {
  const sections: Section[] = [];
  let html = "";
  for (const block of markdown.lexer(readFileSync(join(TREE, source), "utf8"))) {
    const links: Section["links"] = [];
    markdown.walkTokens([block], (token) => {
      if ((token.type !== "link" && token.type !== "image") || URL.canParse(token.href)) return;
      const [path, anchor = ""] = token.href.split("#");
      const target = path ? join(dirname(source), path) : source;
      links.push({ source: target, anchor });
      token.href = url(target, anchor);
    });
    const rendered = markdown.parser([block]);
    const text = plainText(rendered);
    if (block.type === "heading") {
      const anchor = anchorOf(text, sections);
      sections.push({ depth: block.depth, anchor, title: text, text: "", links });
      html += rendered.replace(/^<(h\d)>(.*)</s, `<$1 id="${anchor}"><a href="#${anchor}">$2</a><`);
      continue;
    }
    const section = sections.at(-1);
    if (section) {
      section.text = `${section.text} ${text}`.trim();
      section.links.push(...links);
    }
    html += rendered;
  }
  return { title: sections[0]?.title ?? source, html, sections };
}

/** Reads all that the table of contents leads to. Throws if a link is broken, or if no link leads to a page. */
export function readManual(): Manual {
  const pages = new Map([[CONTENTS, render(CONTENTS)]]);
  const attachments = new Map<string, Buffer>();
  const problems: string[] = [];
  // The loop also visits the pages that it adds.
  for (const [from, page] of pages) {
    for (const { source, anchor } of page.sections.flatMap((section) => section.links)) {
      if (!existsSync(join(TREE, source))) {
        problems.push(`${from} links to ${source}, which does not exist`);
      } else if (source.endsWith(".md")) {
        const target = pages.get(source) ?? render(source);
        pages.set(source, target);
        if (anchor && !target.sections.some((section) => section.anchor === anchor))
          problems.push(`${from} links to #${anchor}, which is no heading of ${source}`);
      } else {
        attachments.set(source, readFileSync(join(TREE, source)));
      }
    }
  }
  for (const name of readdirSync(join(TREE, DOCS))) {
    if (name.endsWith(".md") && !pages.has(`${DOCS}/${name}`)) problems.push(`add ${name} to ${CONTENTS}`);
  }
  if (problems.length > 0) throw new Error(`correct the links of the manual:\n${problems.join("\n")}`);
  return { pages, attachments };
}
