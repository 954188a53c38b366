// Renders the rows of a `Table`, with virtual scrolling, keyboard navigation and selection. Texts may come from users,
// so their control characters are escaped.
import { useVirtualizer } from "@tanstack/react-virtual";
import { ArrowDown, ArrowUp } from "lucide-react";
import {
  type KeyboardEvent,
  type MouseEvent,
  type RefObject,
  useEffect,
  useLayoutEffect,
  useMemo,
  useRef,
  useState,
} from "react";
import { escapeInvisible } from "../format";
import { Link, navigate } from "../location";
import { classes, escapeInvisibleInNode, None } from "../Text";
import { type Column, idOf, layOut } from "./columns";
import { type Selection, useSteadyRows } from "./state";
import type { TableProps } from "./Table";

const ROW_HEIGHT_PX = 32;
/** The width of the checkbox and menu columns. */
const CONTROL_WIDTH_PX = 36;
/** Up to this many rows are all rendered, so that the browser's own search finds them. */
const MAX_UNVIRTUALIZED_ROWS = 60;
/** Longer text may be cut off by its cell, so it is also shown as a tooltip. */
const MAX_LENGTH_WITHOUT_TOOLTIP = 12;

/** `to` returns the path of a row's page. Without it, `onOpen` handles a click or Enter on a row. */
interface GridProps<T> extends Pick<TableProps<T>, "label" | "rowKey" | "to" | "onOpen" | "menu"> {
  rows: readonly T[];
  columns: Column<T>[];
  filterText: string;
  /** The id of the sort column, with a leading `-` for descending order. */
  order: string;
  onOrder: (order: string) => void;
  selection: Selection<T> | undefined;
}

function useWidth(element: RefObject<HTMLElement | null>): number {
  const [width, setWidth] = useState(0);
  useLayoutEffect(() => {
    const measure = () => setWidth(element.current?.clientWidth ?? 0);
    const observer = new ResizeObserver(() => requestAnimationFrame(measure));
    if (element.current) observer.observe(element.current);
    measure();
    return () => observer.disconnect();
  }, [element]);
  return width;
}

/**
 * Returns the indexes of the rows to render, the heights in pixels that replace the rows `above` and `below` them, and
 * the row that takes the keyboard focus.
 */
function useVirtualRows(scroller: RefObject<HTMLDivElement | null>, count: number, hasWrappingCells: boolean) {
  const isVirtualized = count > MAX_UNVIRTUALIZED_ROWS;
  const virtualizer = useVirtualizer({
    count,
    enabled: isVirtualized,
    getScrollElement: () => scroller.current,
    estimateSize: () => ROW_HEIGHT_PX,
    overscan: 6,
    paddingStart: ROW_HEIGHT_PX,
    scrollPaddingStart: ROW_HEIGHT_PX,
  });
  const items = virtualizer.getVirtualItems();
  const indexes = isVirtualized ? items.map((item) => item.index) : Array.from({ length: count }, (_, index) => index);
  const [cursor, setCursor] = useState(0);
  const pendingFocusIndex = useRef<number>(undefined);
  // Focus the row in an effect, because it may be rendered only after scrolling.
  useEffect(() => {
    const row = scroller.current?.querySelector<HTMLElement>(`[data-index="${pendingFocusIndex.current}"]`);
    if (row) pendingFocusIndex.current = undefined;
    row?.focus();
  });
  const focus = (index: number) => {
    const clampedIndex = Math.max(0, Math.min(count - 1, index));
    if (clampedIndex === cursor) return;
    pendingFocusIndex.current = clampedIndex;
    if (isVirtualized) virtualizer.scrollToIndex(clampedIndex);
    setCursor(clampedIndex);
  };
  return {
    indexes,
    focus,
    setCursor,
    tabStop: indexes.includes(cursor) ? cursor : indexes[0],
    above: (items[0]?.start ?? ROW_HEIGHT_PX) - ROW_HEIGHT_PX,
    below: isVirtualized ? virtualizer.getTotalSize() - (items.at(-1)?.end ?? 0) : 0,
    measure: isVirtualized && hasWrappingCells ? virtualizer.measureElement : undefined,
  };
}

const ROW_STEPS_BY_KEY: Record<string, number> = {
  ArrowDown: 1,
  ArrowUp: -1,
  PageDown: 20,
  PageUp: -20,
  End: Infinity,
  Home: -Infinity,
};

export function Grid<T>(props: GridProps<T>) {
  const { label, rowKey, to, menu, selection } = props;
  const scroller = useRef<HTMLDivElement>(null);
  const controlsWidth = (selection ? CONTROL_WIDTH_PX : 0) + (menu ? CONTROL_WIDTH_PX : 0);
  const availableWidth = useWidth(scroller) - controlsWidth;
  const { shownColumns, widths } = useMemo(
    () => layOut(props.columns, availableWidth),
    [props.columns, availableWidth],
  );
  // While the mouse is over the table, rows keep their positions, and deleted rows stay visible as `removedRows`.
  // `handlers` track the mouse.
  const { rows, removedRows, handlers } = useSteadyRows(props.rows, rowKey, `${props.order} ${props.filterText}`);
  const virtualRows = useVirtualRows(
    scroller,
    rows.length,
    shownColumns.some((column) => column.wrap),
  );
  const openRow = to ? (row: T) => navigate(to(row)) : props.onOpen;
  const onKeyDown = (event: KeyboardEvent, row: T, index: number) => {
    if (event.target !== event.currentTarget) return;
    const step = ROW_STEPS_BY_KEY[event.key];
    if (step) virtualRows.focus(index + step);
    else if (event.key === " " && selection) selection.toggle(row, rows, event.shiftKey);
    else if (event.key === "Enter" && openRow) openRow(row);
    else return;
    event.preventDefault();
  };
  const onClick = ({ target, currentTarget }: MouseEvent, row: T) => {
    // React also bubbles clicks from a row's menu, although the menu is elsewhere in the DOM.
    const isPlainClick =
      target instanceof Element && currentTarget.contains(target) && !target.closest("a, button, .control");
    if (isPlainClick && !getSelection()?.toString()) openRow?.(row);
  };
  const renderRow = (row: T, index: number) => (
    <tr
      key={rowKey(row)}
      ref={virtualRows.measure}
      data-index={index}
      // ARIA counts rows from 1, and row 1 is the header.
      aria-rowindex={index + 2}
      aria-selected={selection?.keys.has(rowKey(row))}
      className={classes(openRow && "opens", removedRows.has(row) && "gone")}
      tabIndex={index === virtualRows.tabStop ? 0 : -1}
      onFocus={() => virtualRows.setCursor(index)}
      onKeyDown={(event) => onKeyDown(event, row, index)}
      onClick={(event) => onClick(event, row)}
    >
      {selection && (
        <td className="control">
          <label>
            <input
              type="checkbox"
              tabIndex={-1}
              readOnly
              aria-label={escapeInvisible(`Select ${shownColumns[0]?.value?.(row) ?? rowKey(row)}`)}
              checked={selection.keys.has(rowKey(row))}
              onClick={(event) => selection.toggle(row, rows, event.shiftKey)}
            />
          </label>
        </td>
      )}
      <Cells row={row} columns={shownColumns} to={to} menu={menu} />
    </tr>
  );
  return (
    <div ref={scroller} className="table-scroll">
      {/* biome-ignore lint/a11y/noNoninteractiveElementToInteractiveRole: its rows take focus and selection */}
      <table role="grid" aria-label={label} aria-rowcount={rows.length + 1} aria-multiselectable={selection && true}>
        <Head {...props} columns={shownColumns} widths={widths} />
        <tbody {...handlers}>
          {virtualRows.above > 0 && <tr aria-hidden style={{ height: virtualRows.above }} />}
          {virtualRows.indexes.map((index) => {
            const row = rows[index];
            return row !== undefined && renderRow(row, index);
          })}
          {virtualRows.below > 0 && <tr aria-hidden style={{ height: virtualRows.below }} />}
        </tbody>
      </table>
    </div>
  );
}

interface CellsProps<T> {
  row: T;
  columns: Column<T>[];
  to: GridProps<T>["to"];
  menu: GridProps<T>["menu"];
}

/** Memoized, so that typing in the filter or a change of another row does not re-render these cells. */
function Cells<T>({ row, columns, to, menu }: CellsProps<T>) {
  return useMemo(
    () => (
      <>
        {columns.map((column, position) => (
          <Cell key={idOf(column)} column={column} row={row} to={position === 0 ? to?.(row) : undefined} />
        ))}
        {menu && <td className="control">{menu(row)}</td>}
      </>
    ),
    [row, columns, to, menu],
  );
}

function Head<T>({ columns, widths, order, onOrder, selection, menu }: GridProps<T> & { widths: number[] }) {
  const setIndeterminate = (checkbox: HTMLInputElement | null) => {
    if (checkbox && selection) checkbox.indeterminate = selection.selected.length > 0 && !selection.isAllSelected;
  };
  return (
    <thead>
      <tr aria-rowindex={1}>
        {selection && (
          <th className="control" style={{ width: CONTROL_WIDTH_PX }}>
            <label>
              <input
                ref={setIndeterminate}
                type="checkbox"
                checked={selection.isAllSelected}
                onChange={() => selection.setAll(!selection.isAllSelected)}
              />
              <span className="visually-hidden">Select all</span>
            </label>
          </th>
        )}
        {columns.map((column, index) => {
          const id = idOf(column);
          const sort = order === id ? "ascending" : order === `-${id}` ? "descending" : undefined;
          const arrow = sort && (sort === "ascending" ? <ArrowUp /> : <ArrowDown />);
          return (
            <th key={id} scope="col" className={column.align} style={{ width: widths[index] }} aria-sort={sort}>
              {column.value ? (
                <button type="button" onClick={() => onOrder(order === id ? `-${id}` : id)}>
                  {column.title}
                  {arrow}
                </button>
              ) : (
                column.title
              )}
            </th>
          );
        })}
        {menu && (
          <th className="control" style={{ width: CONTROL_WIDTH_PX }}>
            <span className="visually-hidden">Actions</span>
          </th>
        )}
      </tr>
    </thead>
  );
}

function Cell<T>({ column, row, to }: { column: Column<T>; row: T; to: string | undefined }) {
  const value = column.value?.(row);
  const rawContent = column.cell ? column.cell(row) : value;
  const content = rawContent || rawContent === 0 ? escapeInvisibleInNode(rawContent) : <None />;
  const title =
    typeof value === "string" && value.length > MAX_LENGTH_WITHOUT_TOOLTIP && !column.wrap
      ? escapeInvisible(value)
      : undefined;
  return (
    <td className={classes(column.align, column.mono && "mono", column.wrap && "wrap")} title={title}>
      {to ? (
        <Link to={to} tabIndex={-1}>
          {content}
        </Link>
      ) : (
        content
      )}
    </td>
  );
}
