// The table of audit records, with search, details and CSV export.
import { keepPreviousData, useInfiniteQuery } from "@tanstack/react-query";
import { Download, ScrollText } from "lucide-react";
import { useEffect, useMemo, useState } from "react";
import { send } from "../../api";
import {
  Button,
  Command,
  Dialog,
  Empty,
  ErrorNotice,
  Facts,
  Notice,
  notify,
  SearchField,
  Status,
  Table,
  Time,
  useFilter,
  useSearchParam,
} from "../../ui";
import { type AuditRecord, commandFor, exportCsv, type Filter, gapReasonsOf, pageRequest } from "./records";
import { actorOf, descriptionOf, mergeOperationRecords, objectOf } from "./words";

const PAGE_SIZE = 200;
/** The status code of a cancelled operation in the Incus API. */
const OPERATION_CANCELLED = 401;

/**
 * Returns the text and colour (`tone`) of a record's result. `status` is an HTTP status or, in the record of an
 * operation, the operation's status code. `count` is the number of requests that the record stands for.
 */
function resultOf({ kind, status = 0, count }: AuditRecord) {
  const repeatSuffix = count > 1 ? ` ×${count}` : "";
  if (kind === "operation" && status === OPERATION_CANCELLED) return { tone: "neutral", text: "Cancelled" } as const;
  if ([401, 403, 429].includes(status)) return { tone: "warning", text: `Denied${repeatSuffix}` } as const;
  if (status >= 400) return { tone: "bad", text: `Failed${repeatSuffix}` } as const;
  if (status === 202) return { tone: "busy", text: "Started" } as const;
  return status ? ({ tone: "good", text: "Done" } as const) : ({ tone: "neutral", text: "Event" } as const);
}

function ResultStatus({ record }: { record: AuditRecord }) {
  const { tone, text } = resultOf(record);
  return (
    <Status tone={tone} title={record.error}>
      {text}
    </Status>
  );
}

/** The newest audit records that match a filter. The user can load older ones. */
export function AuditLog(scope: Filter) {
  // `searchText` is the content of the search field, and `search` is its copy in the URL, which the query uses.
  const [searchText, setSearch] = useFilter("search");
  const [search] = useSearchParam("search");
  const filter = { ...scope, search };
  const query = useInfiniteQuery({
    queryKey: [pageRequest(filter, PAGE_SIZE).url],
    queryFn: async ({ pageParam, signal }) => (await send(pageRequest(filter, PAGE_SIZE, pageParam), signal)).data,
    initialPageParam: "",
    getNextPageParam: ({ cursor }) => cursor || undefined,
    // Keep the previous result while the next one loads, so that the search field stays mounted.
    placeholderData: keepPreviousData,
  });
  // Each cluster member limits the duration of a search, so a page can be short although older records match.
  const recordCount = query.data?.pages.reduce((sum, page) => sum + page.records.length, 0) ?? 0;
  const needsMorePages = query.hasNextPage && recordCount < PAGE_SIZE && !query.isError;
  const { isFetching, fetchNextPage } = query;
  useEffect(() => {
    if (needsMorePages && !isFetching) void fetchNextPage();
  }, [needsMorePages, isFetching, fetchNextPage]);
  // The record that starts an operation and the record of its end are shown as one row.
  const data = useMemo(
    () => query.data && mergeOperationRecords(query.data.pages.flatMap((page) => page.records)),
    [query.data],
  );
  // The reasons why records are missing from the loaded pages.
  const gapReasons = gapReasonsOf(query.data?.pages ?? []);
  const [openRecord, setOpenRecord] = useState<AuditRecord>();
  const toolbar = (
    <>
      <SearchField label="Search the log" hint="All words must match." value={searchText} onChange={setSearch} />
      {query.hasNextPage && (
        <Button disabled={query.isFetchingNextPage} onPress={() => query.fetchNextPage()}>
          Load older records
        </Button>
      )}
      {Boolean(data?.length) && <ExportButton filter={filter} />}
    </>
  );
  return (
    <>
      {gapReasons.length > 0 && (
        <Notice tone="warning" title="Some records are missing">
          {gapReasons.join("\n")}
        </Notice>
      )}
      {data && <ErrorNotice error={query.error} />}
      <Table
        fill
        label="records"
        rows={{ data, error: query.error, refetch: query.refetch }}
        rowKey={({ id }) => id}
        filter={false}
        onOpen={setOpenRecord}
        toolbar={toolbar}
        empty={
          <Empty
            icon={ScrollText}
            title={needsMorePages ? "Searching older records…" : "No records match"}
            action={<Command text={commandFor(filter)} />}
          >
            Changes, logins, refusals and the use of consoles are recorded.
          </Empty>
        }
        columns={[
          { title: "Time", cell: ({ time }) => <Time value={time} />, width: 96 },
          !filter.identity && { title: "Identity", value: actorOf, width: 110, grow: 1, hideRank: 1 },
          { title: "Action", value: descriptionOf, width: 140, grow: 3 },
          { title: "Object", value: objectOf, width: 160, grow: 3, mono: true, hideRank: 2 },
          !filter.project && { title: "Project", value: ({ project }) => project, width: 90, grow: 1, hideRank: 3 },
          {
            title: "Result",
            value: (record) => resultOf(record).text,
            cell: (record) => <ResultStatus record={record} />,
            width: 104,
          },
          { title: "Credential", value: ({ credential }) => credential, width: 130, grow: 1, hideRank: 5 },
          { title: "Address", value: ({ address }) => address, width: 130, mono: true, hideRank: 4 },
        ]}
      />
      {openRecord && <DetailsDialog record={openRecord} filter={filter} onClose={() => setOpenRecord(undefined)} />}
    </>
  );
}

function ExportButton({ filter }: { filter: Filter }) {
  const [busy, setBusy] = useState(false);
  const save = async () => {
    setBusy(true);
    await exportCsv(filter).then(
      (gapReasons) => gapReasons.length > 0 && notify("The export is incomplete", gapReasons.join("\n")),
      (error) => notify("The export failed", error),
    );
    setBusy(false);
  };
  return (
    <Button icon={Download} disabled={busy} onPress={save}>
      Export CSV
    </Button>
  );
}

function DetailsDialog({ record, filter, onClose }: { record: AuditRecord; filter: Filter; onClose: () => void }) {
  const {
    time,
    identity,
    credential,
    address,
    verb,
    route,
    object,
    project,
    keys,
    program,
    status,
    error,
    detail,
    member,
    operation,
    id,
  } = record;
  const facts = {
    Time: time,
    Identity: identity,
    Credential: credential,
    Address: address,
    Request: verb && `${verb} ${route ?? ""}`,
    Object: object,
    Project: project,
    "Changed keys": keys?.join(", "),
    Program: program,
    Status: status,
    Error: error,
    Detail: detail,
    Member: member,
    Operation: operation,
    Record: id,
  };
  return (
    <Dialog
      title={descriptionOf(record)}
      onClose={onClose}
      foot={<Command text={commandFor(filter)} />}
      buttons={<Button onPress={onClose}>Close</Button>}
    >
      <Facts items={Object.entries(facts).filter(([, value]) => value)} />
    </Dialog>
  );
}
