// Full-text search of the manual. The browser builds the index, because it needs the whole text for the excerpts
// anyway.
import MiniSearch from "minisearch";

/** A section of a page. */
export interface Passage {
  /** The section's URL. */
  id: string;
  /** The title of the page. */
  page: string;
  heading: string;
  text: string;
  /** Multiplies the section's search score. */
  weight: number;
}

export interface Hit {
  passage: Passage;
  /** The excerpt, split at the matches. The parts with an odd index are the matches. */
  excerpt: string[];
}

export type Search = (query: string) => Hit[];

const MAX_HITS = 20;
/** The length of an excerpt, and of its text before the first match, in characters. */
const EXCERPT = { before: 50, length: 180 };
/**
 * Multiplies the score of a passage that contains the query verbatim. This helps searches for a configuration key or an
 * error message.
 */
const PHRASE_BOOST = 3;

/** Removes common endings, so that "migrate" finds "migration". */
function stem(word: string): string {
  return word.toLowerCase().replace(/(?<=.{3})(ions?|ing|e[ds]?|(?<!s)s)$/, "");
}

function excerptOf(text: string, phrase: string, terms: string[]): string[] {
  // Terms have only letters and digits, so they need no escaping.
  const termPattern = new RegExp(`\\b((?:${terms.join("|")})\\w*)`, "i");
  const phrasePosition = text.toLowerCase().indexOf(phrase);
  const position = phrasePosition >= 0 ? phrasePosition : text.search(termPattern);
  const start = position > EXCERPT.before ? text.lastIndexOf(" ", position - EXCERPT.before) + 1 : 0;
  const end = start + EXCERPT.length;
  return `${start > 0 ? "…" : ""}${text.slice(start, end)}${end < text.length ? "…" : ""}`.split(termPattern);
}

export async function loadSearch(url: string): Promise<Search> {
  const response = await fetch(url);
  if (!response.ok) throw new Error(`HTTP status ${response.status}`);
  const passages: Passage[] = await response.json();
  const passagesById = new Map(passages.map((passage) => [passage.id, passage]));
  const index = new MiniSearch<Passage>({
    fields: ["page", "heading", "text"],
    tokenize: (text) => text.match(/[\p{L}\p{N}]+/gu) ?? [],
    processTerm: stem,
    searchOptions: { prefix: true, combineWith: "AND", boost: { page: 2, heading: 3 } },
  });
  // Index in chunks, so that the page keeps handling input.
  await index.addAllAsync(passages, { chunkSize: 100 });
  return (query) => {
    const phrase = query.toLowerCase();
    const hits = index.search(query).flatMap(({ id, score, terms }) => {
      const passage = passagesById.get(id);
      if (!passage) return [];
      const hasPhrase = `${passage.heading} ${passage.text}`.toLowerCase().includes(phrase);
      return { passage, terms, rank: score * passage.weight * (hasPhrase ? PHRASE_BOOST : 1) };
    });
    const bestHits = hits.sort((a, b) => b.rank - a.rank).slice(0, MAX_HITS);
    return bestHits.map(({ passage, terms }) => ({ passage, excerpt: excerptOf(passage.text, phrase, terms) }));
  };
}
