// Full-text search of the manual. The browser builds the index, as the excerpts need the whole text anyway.
import MiniSearch from "minisearch";

/** A section of a page. */
export interface Passage {
  /** Its URL. */
  id: string;
  page: string;
  heading: string;
  text: string;
  /** A factor of its rank. */
  weight: number;
}

export interface Hit {
  passage: Passage;
  /** The parts with an odd index are matches. */
  excerpt: string[];
}

export type Search = (query: string) => Hit[];

const MAX_HITS = 20;
/** In characters. */
const EXCERPT = { before: 50, length: 180 };
/** Ranks a passage that has the query word for word, such as a key or an error message, above the others. */
const PHRASE_BOOST = 3;

/** Removes common endings, so that "migrate" finds "migration". */
function stem(word: string): string {
  return word.toLowerCase().replace(/(?<=.{3})(ions?|ing|e[ds]?|(?<!s)s)$/, "");
}

function excerptOf(text: string, phrase: string, terms: string[]): string[] {
  // Terms have only letters and digits, so they need no escaping.
  const matches = new RegExp(`\\b((?:${terms.join("|")})\\w*)`, "i");
  const exact = text.toLowerCase().indexOf(phrase);
  const position = exact >= 0 ? exact : text.search(matches);
  const start = position > EXCERPT.before ? text.lastIndexOf(" ", position - EXCERPT.before) + 1 : 0;
  const end = start + EXCERPT.length;
  return `${start > 0 ? "…" : ""}${text.slice(start, end)}${end < text.length ? "…" : ""}`.split(matches);
}

export async function loadSearch(url: string): Promise<Search> {
  const response = await fetch(url);
  if (!response.ok) throw new Error(`HTTP status ${response.status}`);
  const passages: Passage[] = await response.json();
  const byId = new Map(passages.map((passage) => [passage.id, passage]));
  const index = new MiniSearch<Passage>({
    fields: ["page", "heading", "text"],
    tokenize: (text) => text.match(/[\p{L}\p{N}]+/gu) ?? [],
    processTerm: stem,
    searchOptions: { prefix: true, combineWith: "AND", boost: { page: 2, heading: 3 } },
  });
  // In chunks, so that typing goes on meanwhile.
  await index.addAllAsync(passages, { chunkSize: 100 });
  return (query) => {
    const phrase = query.toLowerCase();
    const hits = index.search(query).flatMap(({ id, score, terms }) => {
      const passage = byId.get(id);
      if (!passage) return [];
      const hasPhrase = `${passage.heading} ${passage.text}`.toLowerCase().includes(phrase);
      return { passage, terms, rank: score * passage.weight * (hasPhrase ? PHRASE_BOOST : 1) };
    });
    const best = hits.sort((a, b) => b.rank - a.rank).slice(0, MAX_HITS);
    return best.map(({ passage, terms }) => ({ passage, excerpt: excerptOf(passage.text, phrase, terms) }));
  };
}
