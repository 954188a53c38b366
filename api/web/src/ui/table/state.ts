// Hooks for the state of a table: the filter text, a stable row order under the mouse, and the selection.
import { type PointerEvent, useEffect, useMemo, useRef, useState } from "react";
import { history, useSearchParam } from "../location";

const URL_UPDATE_DELAY_MS = 200;

/**
 * Like `useSearchParam`, but the URL is updated after a short delay, because browsers limit how often it may change.
 */
export function useFilter(name: string): [string, (value: string) => void] {
  const [urlValue, setUrlValue] = useSearchParam(name);
  const [typedValue, setTypedValue] = useState<string>();
  const timer = useRef(0);
  if (typedValue === urlValue) setTypedValue(undefined);
  useEffect(() => () => clearTimeout(timer.current), []);
  const change = (value: string) => {
    const page = history.location.pathname;
    setTypedValue(value);
    clearTimeout(timer.current);
    const updateUrl = () => page === history.location.pathname && setUrlValue(value);
    timer.current = window.setTimeout(updateUrl, URL_UPDATE_DELAY_MS);
  };
  return [typedValue ?? urlValue, change];
}

/** A removed row keeps its position for this long after the pointer's last movement. */
const POINTER_REST_MS = 1500;

/**
 * Keeps rows from moving under the mouse, so that a click hits the intended row. While the mouse is over the rows, they
 * keep their order, and new rows are appended. Removed rows stay, listed in `removedRows`, until the mouse rests.
 * `filterAndOrder` is a text that identifies the filter and the sort order. Only the user changes these, so the rows
 * are rearranged at once when the text changes.
 */
export function useSteadyRows<T>(rows: readonly T[], keyOf: (row: T) => string, filterAndOrder: string) {
  const [pointer, setPointer] = useState<"outside" | "moving" | "resting">("outside");
  const timer = useRef(0);
  const previous = useRef({ rows, filterAndOrder });
  const steadyState = useMemo(() => {
    const removedRows = new Set<T>();
    if (pointer === "outside" || previous.current.filterAndOrder !== filterAndOrder) return { rows, removedRows };
    const currentRows = new Map(rows.map((row) => [keyOf(row), row]));
    const keptRows = previous.current.rows.flatMap((oldRow) => {
      const row = currentRows.get(keyOf(oldRow));
      currentRows.delete(keyOf(oldRow));
      if (row === undefined && pointer === "resting") return [];
      if (row === undefined) removedRows.add(oldRow);
      return [row ?? oldRow];
    });
    return { rows: [...keptRows, ...currentRows.values()], removedRows };
  }, [rows, keyOf, filterAndOrder, pointer]);
  useEffect(() => {
    previous.current = { rows: steadyState.rows, filterAndOrder };
  });
  const onPointerMove = (event: PointerEvent) => {
    if (event.pointerType !== "mouse") return;
    // A row's menu is outside the table in the DOM, but React sends its events to the table, and sends no leave event
    // when the menu closes. So a movement over the menu counts as leaving the table.
    if (!(event.target instanceof Node && event.currentTarget.contains(event.target))) return onPointerLeave();
    setPointer("moving");
    clearTimeout(timer.current);
    timer.current = window.setTimeout(() => setPointer("resting"), POINTER_REST_MS);
  };
  const onPointerLeave = () => {
    clearTimeout(timer.current);
    setPointer("outside");
  };
  return { ...steadyState, handlers: { onPointerMove, onPointerLeave } };
}

/** Only rows that pass the filter count as selected, so that a bulk action never affects a hidden row. */
export function useSelection<T>(rows: readonly T[], keyOf: (row: T) => string) {
  const [keys, setKeys] = useState<ReadonlySet<string>>(new Set());
  const anchor = useRef<string>(undefined);
  const selected = keys.size > 0 ? rows.filter((row) => keys.has(keyOf(row))) : [];
  /** With `isRange`, also changes the rows between this row and the one that was toggled last. */
  const toggle = (row: T, shownRows: readonly T[], isRange: boolean) => {
    const to = shownRows.indexOf(row);
    const anchorIndex = isRange ? shownRows.findIndex((other) => keyOf(other) === anchor.current) : -1;
    const from = anchorIndex < 0 ? to : anchorIndex;
    const newKeys = new Set(keys);
    const method = keys.has(keyOf(row)) ? "delete" : "add";
    for (const other of shownRows.slice(Math.min(from, to), Math.max(from, to) + 1)) newKeys[method](keyOf(other));
    anchor.current = keyOf(row);
    setKeys(newKeys);
  };
  const setAll = (isSelected: boolean) => setKeys(new Set(isSelected ? rows.map(keyOf) : []));
  return { keys, selected, toggle, setAll, isAllSelected: selected.length === rows.length };
}

export type Selection<T> = ReturnType<typeof useSelection<T>>;
