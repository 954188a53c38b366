// The command palette (Ctrl K), which finds pages, objects and actions by name. An entry's `to` is the path of its
// page, if it has one. Its `offers` holds its actions, and the object (`target`) on which they act.
import { type LucideIcon, Search } from "lucide-react";
import { Suspense, use, useState } from "react";
import { Autocomplete, Dialog, Input, Menu, MenuItem, Modal, ModalOverlay, TextField } from "react-aria-components";
import { openDialog, titleOf, useAvailability } from "../actions";
import { navigate, Skeleton, Text, withoutFalsy } from "../ui";
import type { Area, NavEntry, PaletteEntry } from "./area";

const MAX_HITS = 30;

interface Hit extends Pick<PaletteEntry, "kind" | "label" | "detail"> {
  icon: LucideIcon;
  disabled?: boolean;
  run: () => void;
}

let entryHooks: Promise<(() => PaletteEntry[])[]> | undefined;

/**
 * Collects the entries of all areas (groups of pages). Calling hooks in a loop is safe here, because the list of hooks
 * never changes once it is loaded.
 */
function useEntries(areas: Area[]): PaletteEntry[] {
  entryHooks ??= Promise.all(
    withoutFalsy(areas.map((area) => area.palette)).map(async (load) => (await load()).default),
  );
  return use(entryHooks).flatMap((hook) => hook());
}

/**
 * Returns the objects that match all words, best first, and then the matching actions. For an action, some words may
 * match its label and the others its object, as in "stop web".
 */
function search(entries: PaletteEntry[], text: string, availability: ReturnType<typeof useAvailability>): Hit[] {
  const words = text.toLowerCase().split(/\s+/).filter(Boolean);
  // Lower ranks come first: the label equals a word (0), starts with a word (1), or neither (2).
  const rankOf = (label: string) => (words.includes(label) ? 0 : words.some((word) => label.startsWith(word)) ? 1 : 2);
  const candidates = entries.flatMap((entry) => {
    const searchableText = `${entry.label} ${entry.detail ?? ""} ${entry.kind}`.toLowerCase();
    const unmatchedWords = words.filter((word) => !searchableText.includes(word));
    const isCandidate = !entry.to || (words.length > 0 ? unmatchedWords.length < words.length : entry.kind === "Page");
    return isCandidate ? [{ entry, unmatchedWords, rank: rankOf(entry.label.toLowerCase()) }] : [];
  });
  candidates.sort((a, b) => a.unmatchedWords.length - b.unmatchedWords.length || a.rank - b.rank);
  const objects = candidates
    .flatMap(({ entry, unmatchedWords }) => (entry.to && unmatchedWords.length === 0 ? [entry] : []))
    .slice(0, MAX_HITS);
  const hits = objects.map((entry): Hit => ({ ...entry, run: () => navigate(entry.to ?? "/") }));
  for (const { entry, unmatchedWords } of candidates) {
    if (hits.length >= MAX_HITS) break;
    const { target = {}, actions = [] } = entry.offers ?? {};
    for (const action of actions.filter(({ label }) =>
      unmatchedWords.every((word) => label.toLowerCase().includes(word)),
    )) {
      const { shown, blocked: blockedReason } = availability(action, target);
      const hit = {
        kind: "Action",
        label: titleOf(action, target),
        icon: action.icon ?? entry.icon,
        detail: blockedReason ?? target.project ?? "",
      };
      // Open the action's dialog instead of running it at once: the first hit may not be the intended object.
      if (shown) hits.push({ ...hit, disabled: Boolean(blockedReason), run: () => openDialog(action, [target]) });
    }
  }
  return hits;
}

interface Props {
  areas: Area[];
  nav: NavEntry[];
  onClose: () => void;
}

/** The search field is rendered at once, so that no keystroke is lost while the entries load. */
export function Palette(props: Props) {
  const [text, setText] = useState("");
  return (
    <ModalOverlay className="overlay" isOpen isDismissable onOpenChange={props.onClose}>
      <Modal className="modal palette">
        <Dialog className="dialog" aria-label="Search">
          <Autocomplete inputValue={text} onInputChange={setText}>
            <TextField className="finder row" aria-label="Search" autoFocus>
              <Search />
              <Input placeholder="A name, an address, or an action such as “stop web1”" spellCheck={false} />
              <kbd>Esc</kbd>
            </TextField>
            <Suspense
              fallback={
                <div className="dialog-body">
                  <Skeleton />
                </div>
              }
            >
              <Results {...props} text={text} />
            </Suspense>
          </Autocomplete>
        </Dialog>
      </Modal>
    </ModalOverlay>
  );
}

function Results({ areas, nav, onClose, text }: Props & { text: string }) {
  const entries = [...nav.map(({ label, icon, to }) => ({ kind: "Page", label, icon, to })), ...useEntries(areas)];
  const hits = search(entries, text, useAvailability()).map((hit, index) => ({ ...hit, id: `${index} ${hit.label}` }));
  return (
    <Menu
      className="menu finder-list"
      aria-label="Results"
      items={hits}
      autoFocus="first"
      onClose={onClose}
      renderEmptyState={() => <p className="menu-item muted">Nothing matches.</p>}
    >
      {(hit) => (
        <MenuItem className="menu-item" textValue={hit.label} isDisabled={hit.disabled ?? false} onAction={hit.run}>
          <hit.icon />
          <span className="truncate">
            <Text>{hit.label}</Text>
          </span>
          <span className="grow truncate small">
            <Text muted>{hit.detail}</Text>
          </span>
          <span className="muted small">{hit.kind}</span>
        </MenuItem>
      )}
    </Menu>
  );
}
