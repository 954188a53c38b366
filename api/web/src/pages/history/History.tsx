// Graphs of past resource usage.
import { useMemo } from "react";
import { type ApiRequest, type Schema, useAccess, useRequest } from "../../api";
import { bytes, Columns, Empty, Loaded, Panel, percent, Segments, useSearchParam } from "../../ui";
import { Chart, type ChartProps } from "./Chart";
import "./history.css";

const RANGES = [
  { value: "hour", label: "Hour" },
  { value: "day", label: "Day" },
  { value: "month", label: "Month" },
  { value: "year", label: "Year" },
] as const;

const MIN_CHART_WIDTH_PX = 340;

export type Range = (typeof RANGES)[number]["value"];

type Samples = Schema<"History">;
type Column = Exclude<keyof Samples, "start" | "step">;

// `floor` is the minimum for the top of the y axis, so that the noise of an idle guest looks flat. `binary` places the
// ticks at powers of two.
const BYTES_AXIS = { format: bytes, floor: 1 << 20, binary: true };
const BYTE_RATE_AXIS = { format: (value: number) => `${bytes(value)}/s`, floor: 1 << 10, binary: true };

/** Each entry of `columns` is the label of a curve, and the field of the samples that holds the curve's values. */
const GRAPHS: (Omit<ChartProps, "times" | "series"> & { columns: [string, Column][] })[] = [
  {
    title: "CPU",
    format: percent,
    floor: 0.05,
    columns: [
      ["Average", "cpu"],
      ["Peak", "cpu_peak"],
    ],
  },
  { title: "Memory", ...BYTES_AXIS, columns: [["Used", "memory"]] },
  {
    title: "Network",
    ...BYTE_RATE_AXIS,
    columns: [
      ["Received", "received"],
      ["Sent", "sent"],
    ],
  },
  {
    title: "Disk I/O",
    ...BYTE_RATE_AXIS,
    columns: [
      ["Read", "read"],
      ["Written", "written"],
    ],
  },
  { title: "Disk space", ...BYTES_AXIS, columns: [["Used", "disk"]] },
];

function chartsOf(samples: Samples, range: Range): ChartProps[] {
  const times = samples.disk.map((_, index) => samples.start + index * samples.step);
  return GRAPHS.map(({ columns, ...graph }) => ({
    ...graph,
    times,
    series: columns
      // In the hour range, each point is a single sample, so the peak equals the average.
      .filter(([, column]) => range !== "hour" || column !== "cpu_peak")
      .map(([label, column]) => ({ label, values: samples[column] })),
  })).filter(({ series }) => series.some(({ values }) => values.some((value) => value !== null)));
}

function Charts({ samples, range }: { samples: Samples; range: Range }) {
  const charts = useMemo(
    () => chartsOf(samples, range).map((chart) => <Chart key={chart.title} {...chart} />),
    [samples, range],
  );
  if (charts.length > 0) return <Columns min={MIN_CHART_WIDTH_PX}>{charts}</Columns>;
  return (
    <Empty title={`No samples in the last ${range}`}>
      Samples are taken every 10 seconds, of guests only while they run.
    </Empty>
  );
}

/** The graphs of an instance, a member or a pool. The time range is stored in the URL. */
export function History({
  source,
  title = "Usage",
}: {
  source: (range: Range) => ApiRequest<Samples>;
  title?: string;
}) {
  const [rangeParam, setRange] = useSearchParam("range", "hour");
  const range = RANGES.find(({ value }) => value === rangeParam)?.value ?? "hour";
  const enabled = useAccess().hasExtension("usage_history");
  const pollIntervalMs = range === "hour" ? 10_000 : 300_000;
  const query = useRequest(source(range), { enabled, every: pollIntervalMs });
  if (!enabled) return null;
  return (
    <Panel title={title} actions={<Segments label="Range" options={RANGES} value={range} onChange={setRange} />}>
      <Loaded query={query}>{(samples) => <Charts samples={samples} range={range} />}</Loaded>
    </Panel>
  );
}
