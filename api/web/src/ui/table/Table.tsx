// A table with sorting, filtering and row selection. The sort order and the filter are stored in the URL.
import { SearchX, X } from "lucide-react";
import { type ReactNode, useMemo, useRef } from "react";
import { Button } from "../Button";
import { Empty, type Loadable, Loaded } from "../Feedback";
import { SearchField } from "../Field";
import { count } from "../format";
import { useShortcut } from "../keys";
import { useSearchParam } from "../location";
import { type Maybe, withoutFalsy } from "../Page";
import { classes } from "../Text";
import { type Column, filterRows, sortRows } from "./columns";
import { Grid } from "./Grid";
import { useFilter, useSelection } from "./state";

export interface TableProps<T> {
  /** The plural noun for the rows, such as "networks". */
  label: string;
  rows: readonly T[] | Loadable<readonly T[]>;
  /**
   * Falsy entries are left out. With thousands of rows, pass the same array and the same `rowKey` function in each
   * render, so that the work on the rows is not repeated.
   */
  columns: readonly Maybe<Column<T>>[];
  rowKey: (row: T) => string;
  /** Returns the path of a row's page. The first column links to that page, and a click or Enter opens it. */
  to?: (row: T) => string;
  /** Called on a click or Enter, as an alternative to `to`. */
  onOpen?: (row: T) => void;
  /** The row's menu. */
  menu?: (row: T) => ReactNode;
  /** Enables selection, and renders the buttons for the selected rows. */
  bulk?: ((rows: T[]) => ReactNode) | undefined;
  /** The default order: a column's id, or `-id` for descending order. Without it, rows keep the given order. */
  sort?: string;
  /** Whether to show the filter field. By default, it is shown with `fill`, or for more than ten rows. */
  filter?: boolean;
  /** Controls that are shown beside the filter field. */
  toolbar?: ReactNode;
  /** The placeholder that is shown if there are no rows, normally an `Empty` element. */
  empty?: ReactNode;
  /** Whether the table takes the remaining height of the page. */
  fill?: boolean;
  /** Prefix of the URL parameters `q` (the filter) and `sort`, if a page has several tables. */
  id?: string;
}

export function Table<T>(props: TableProps<T>) {
  const query = "data" in props.rows ? props.rows : { data: props.rows };
  return <Loaded query={query}>{(rows) => <LoadedTable {...props} rows={rows} />}</Loaded>;
}

const FILTER_HINT = "All words must match. column:text searches one column; -text excludes.";

function LoadedTable<T>(props: TableProps<T> & { rows: readonly T[] }) {
  const { label, rows, toolbar, fill, bulk } = props;
  const prefix = props.id ? `${props.id}.` : "";
  const [filter, setFilter] = useFilter(`${prefix}q`);
  const [order, setOrder] = useSearchParam(`${prefix}sort`, props.sort);
  const columns = useMemo(() => withoutFalsy(props.columns), [props.columns]);
  const sortedRows = useMemo(() => sortRows(rows, columns, order), [rows, columns, order]);
  const matchingRows = useMemo(() => filterRows(sortedRows, columns, filter), [sortedRows, columns, filter]);
  const selection = useSelection(matchingRows, props.rowKey);
  const filterInput = useRef<HTMLInputElement>(null);
  const showsFilter = rows.length > 0 && (filter !== "" || (props.filter ?? (fill || rows.length > 10)));
  useShortcut(showsFilter ? "/" : "", () => filterInput.current?.focus());
  return (
    <div className={classes("table", fill && "fill")}>
      {(showsFilter || toolbar) && (
        <div className="table-bar row wrap">
          {showsFilter && (
            <SearchField
              ref={filterInput}
              label={`Filter ${label}`}
              hint={FILTER_HINT}
              value={filter}
              onChange={setFilter}
            />
          )}
          {toolbar}
          {showsFilter && (
            <span className="table-count" role="status">
              {filter ? `${count(matchingRows.length)} of ${count(rows.length)}` : `${count(rows.length)} in total`}
            </span>
          )}
        </div>
      )}
      {rows.length === 0 && (props.empty ?? <Empty title={`No ${label}`} />)}
      {rows.length > 0 && matchingRows.length === 0 && (
        <Empty
          icon={SearchX}
          title={`No ${label} match the filter`}
          action={<Button onPress={() => setFilter("")}>Clear filter</Button>}
        >
          {FILTER_HINT}
        </Empty>
      )}
      {matchingRows.length > 0 && (
        <Grid
          {...props}
          rows={matchingRows}
          columns={columns}
          filterText={filter}
          order={order}
          onOrder={setOrder}
          selection={bulk && selection}
        />
      )}
      {bulk && selection.selected.length > 0 && (
        <section className="table-selection row wrap" aria-label={`Selected ${label}`}>
          <strong>{count(selection.selected.length)} selected</strong>
          {bulk(selection.selected)}
          <Button icon={X} label="Clear selection" variant="quiet" onPress={() => selection.setAll(false)} />
        </section>
      )}
    </div>
  );
}
