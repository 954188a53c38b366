import { SearchX, X } from "lucide-react";
import { type ReactNode, useMemo, useRef } from "react";
import { Button } from "../Button";
import { Empty, type Loadable, Loaded } from "../Feedback";
import { SearchField } from "../Field";
import { count } from "../format";
import { useShortcut } from "../keys";
import { useSearchParam } from "../location";
import { type Maybe, present } from "../Page";
import { classes } from "../Text";
import { type Column, filterRows, sortRows } from "./columns";
import { Grid } from "./Grid";
import { useFilter, useSelection } from "./state";

export interface TableProps<T> {
  /** What the rows are, in the plural: "networks". */
  label: string;
  rows: readonly T[] | Loadable<readonly T[]>;
  /** For thousands of rows, keep the array and `rowKey` the same between renders. */
  columns: readonly Maybe<Column<T>>[];
  rowKey: (row: T) => string;
  /** The page of a row. The first column becomes a link to it, and a click or Enter opens it. */
  to?: (row: T) => string;
  /** Instead of `to`: what a click or Enter does. */
  onOpen?: (row: T) => void;
  /** The row's menu. */
  menu?: (row: T) => ReactNode;
  /** Enables selection, and renders the buttons for the selected rows. */
  bulk?: ((rows: T[]) => ReactNode) | undefined;
  /** The default order: a column's id, or `-id`. Without it, rows keep the given order. */
  sort?: string;
  /** Default: shown with `fill`, or for more than ten rows. */
  filter?: boolean;
  /** Beside the filter. */
  toolbar?: ReactNode;
  /** Shown if there are no rows: an `Empty`. */
  empty?: ReactNode;
  /** Takes the remaining height of the page. */
  fill?: boolean;
  /** Prefix of the search parameters `q` and `sort`, if a page has several tables. */
  id?: string;
}

export function Table<T>(props: TableProps<T>) {
  const query = "data" in props.rows ? props.rows : { data: props.rows };
  return <Loaded query={query}>{(rows) => <LoadedTable {...props} rows={rows} />}</Loaded>;
}

const HINT = "All words must match. column:text searches one column; -text excludes.";

function LoadedTable<T>(props: TableProps<T> & { rows: readonly T[] }) {
  const { label, rows, toolbar, fill, bulk } = props;
  const prefix = props.id ? `${props.id}.` : "";
  const [filter, setFilter] = useFilter(`${prefix}q`);
  const [order, setOrder] = useSearchParam(`${prefix}sort`, props.sort);
  const columns = useMemo(() => present(props.columns), [props.columns]);
  const sorted = useMemo(() => sortRows(rows, columns, order), [rows, columns, order]);
  const matching = useMemo(() => filterRows(sorted, columns, filter), [sorted, columns, filter]);
  const selection = useSelection(matching, props.rowKey);
  const input = useRef<HTMLInputElement>(null);
  const filters = rows.length > 0 && (filter !== "" || (props.filter ?? (fill || rows.length > 10)));
  useShortcut(filters ? "/" : "", () => input.current?.focus());
  return (
    <div className={classes("table", fill && "fill")}>
      {(filters || toolbar) && (
        <div className="table-bar row wrap">
          {filters && (
            <SearchField ref={input} label={`Filter ${label}`} hint={HINT} value={filter} onChange={setFilter} />
          )}
          {toolbar}
          {filters && (
            <span className="table-count" role="status">
              {filter ? `${count(matching.length)} of ${count(rows.length)}` : `${count(rows.length)} in total`}
            </span>
          )}
        </div>
      )}
      {rows.length === 0 && (props.empty ?? <Empty title={`No ${label}`} />)}
      {rows.length > 0 && matching.length === 0 && (
        <Empty
          icon={SearchX}
          title={`No ${label} match the filter`}
          action={<Button onPress={() => setFilter("")}>Clear filter</Button>}
        >
          {HINT}
        </Empty>
      )}
      {matching.length > 0 && (
        <Grid
          {...props}
          rows={matching}
          columns={columns}
          filtered={filter}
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
