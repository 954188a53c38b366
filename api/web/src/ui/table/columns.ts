// The definition of a table column, and the layout, sorting and filtering based on it.
import type { ReactNode } from "react";
import { compareText } from "../format";

export interface Column<T> {
  title: string;
  /** The column's name in `?sort=` and in filters such as `status:running`. Default: the title in lower case. */
  id?: string;
  /** The value for sorting and, unless it is a number, for filtering. It is also displayed if there is no `cell`. */
  value?: (row: T) => string | number | null | undefined;
  cell?: (row: T) => ReactNode;
  /** The minimum width in pixels; default 120. */
  width?: number;
  /** The column's weight when spare width is distributed. If no column has a weight, all columns grow. */
  grow?: number;
  /** Allows the column to be hidden if the table is too narrow. Columns with higher numbers are hidden first. */
  hideRank?: number;
  /** The column is never shown, but filters can use it. */
  hidden?: boolean;
  align?: "end";
  /** Uses a monospace font. */
  mono?: boolean;
  /** Breaks long text into lines. */
  wrap?: boolean;
}

export function idOf<T>(column: Column<T>): string {
  return column.id ?? column.title.toLowerCase().replaceAll(" ", "-");
}

/** Chooses the columns that fit into `availableWidth` pixels, and their widths. */
export function layOut<T>(columns: Column<T>[], availableWidth: number) {
  const minWidthOf = (column: Column<T>) => column.width ?? 120;
  const spareWidth = () => availableWidth - shownColumns.reduce((sum, column) => sum + minWidthOf(column), 0);
  let shownColumns = columns.filter((column) => !column.hidden);
  const optionalColumns = shownColumns
    .filter((column) => column.hideRank)
    .sort((a, b) => (b.hideRank ?? 0) - (a.hideRank ?? 0));
  for (const candidate of optionalColumns)
    if (spareWidth() < 0) shownColumns = shownColumns.filter((column) => column !== candidate);
  const weightOf = (column: Column<T>) =>
    shownColumns.some(({ grow }) => grow) ? (column.grow ?? 0) : minWidthOf(column);
  const pixelsPerWeight = Math.max(0, spareWidth()) / shownColumns.reduce((sum, column) => sum + weightOf(column), 0);
  return {
    shownColumns,
    widths: shownColumns.map((column) => Math.floor(minWidthOf(column) + weightOf(column) * pixelsPerWeight)),
  };
}

/** `order` is a column's id, with `-` before it for descending order. Rows without a value come last. */
export function sortRows<T>(rows: readonly T[], columns: Column<T>[], order: string): readonly T[] {
  const sign = order.startsWith("-") ? -1 : 1;
  const value = columns.find((column) => idOf(column) === order.replace(/^-/, ""))?.value;
  if (!value) return rows;
  const keyedRows = rows.map((row) => ({ row, key: value(row) ?? "" }));
  keyedRows.sort(({ key: a }, { key: b }) => {
    if (a === "" || b === "") return Number(a === "") - Number(b === "");
    return sign * (typeof a === "number" && typeof b === "number" ? a - b : compareText(String(a), String(b)));
  });
  return keyedRows.map(({ row }) => row);
}

/**
 * Keeps the rows that match every word of the filter. `word` matches a substring of any column, `column:word` a
 * substring of that column, and `column=word` a whole word in that column. A leading `-` negates the match.
 */
export function filterRows<T>(rows: readonly T[], columns: Column<T>[], filter: string): readonly T[] {
  const tests = filter
    .toLowerCase()
    .split(/\s+/)
    .filter((word) => word && word !== "-")
    .map((word) => {
      const isExcluded = word.startsWith("-");
      const term = isExcluded ? word.slice(1) : word;
      const [, id, operator, operand = ""] = /^([^:=]+)([:=])(.*)$/.exec(term) ?? [];
      // Without such a column, the colon belongs to the word, as in an IPv6 address.
      const namedColumn = columns.find((column) => idOf(column) === id);
      const matches = (row: T) => {
        if (!namedColumn) return columns.some((column) => containsText(column.value?.(row), term));
        const text = String(namedColumn.value?.(row) ?? "");
        return operator === "=" ? containsText(` ${text} `, ` ${operand} `) : containsText(text, operand);
      };
      return (row: T) => matches(row) !== isExcluded;
    });
  return tests.length > 0 ? rows.filter((row) => tests.every((test) => test(row))) : rows;
}

function containsText(value: unknown, part: string): boolean {
  return typeof value === "string" && value.toLowerCase().includes(part);
}
