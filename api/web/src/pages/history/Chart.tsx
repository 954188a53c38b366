// A time-series graph, drawn with uPlot.
import { useEffect, useRef, useState } from "react";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import { designToken, None, useTheme } from "../../ui";

export interface Series {
  label: string;
  values: (number | null)[];
}

export interface ChartProps {
  title: string;
  /** Unix seconds. */
  times: number[];
  series: Series[];
  format: (value: number) => string;
  /** The minimum for the top of the y axis, so that the noise of an idle guest looks flat. */
  floor: number;
  /** Places the ticks of the y axis at powers of two, for byte values. */
  binary?: boolean;
}

const HEIGHT = 132;
/** The colour of each series, as the name of a design token (a CSS variable). */
const COLOURS = ["accent", "warning"];
const POWERS_OF_TWO = Array.from({ length: 56 }, (_, power) => 2 ** power);

const SECONDS_PER_DAY = 86400;
/** Swedish, which formats times as `2025-01-31 14:05:00`. */
const ISO_DATE_LOCALE = "sv";

function formatTick(seconds: number, stepSeconds: number): string {
  const options: Intl.DateTimeFormatOptions =
    stepSeconds >= SECONDS_PER_DAY
      ? { month: "short", day: "numeric" }
      : { hour: "2-digit", minute: "2-digit", hourCycle: "h23" };
  return new Date(seconds * 1000).toLocaleString("en", options);
}

function optionsOf({ series, format, floor, binary }: ChartProps, onHover: (index: number | null) => void) {
  const axisStyle = { stroke: designToken("muted"), font: "11px system-ui, sans-serif", ticks: { show: false } };
  const fillOpacityHex = "1f";
  const seriesOptions = ({ label, values }: Series, index: number): uPlot.Series => ({
    label,
    stroke: designToken(COLOURS[index] ?? "text"),
    width: 1.5,
    ...(index === 0 && { fill: `${designToken("accent")}${fillOpacityHex}` }),
    // A sample between two gaps draws no line, so a series with very few samples shows its points.
    points: { show: values.filter((value) => value !== null).length < 3 },
  });
  return {
    height: HEIGHT,
    padding: [12, 12, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false } },
    scales: { y: { range: (_plot, _min, max) => [0, Math.max((max ?? 0) * 1.1, floor)] } },
    axes: [
      {
        ...axisStyle,
        size: 24,
        space: 64,
        grid: { show: false },
        values: (_plot, ticks, _axis, _space, stepSeconds) => ticks.map((seconds) => formatTick(seconds, stepSeconds)),
      },
      {
        ...axisStyle,
        size: 72,
        space: 28,
        grid: { stroke: designToken("line"), width: 1 },
        values: (_plot, ticks) => ticks.map(format),
        ...(binary && { incrs: POWERS_OF_TWO }),
      },
    ],
    series: [{}, ...series.map(seriesOptions)],
    hooks: { setCursor: [(plot) => onHover(plot.cursor.idx ?? null)] },
  } satisfies Omit<uPlot.Options, "width">;
}

/** A graph whose legend shows the values under the pointer, or else the latest values. */
export function Chart(props: ChartProps) {
  const { title, times, series, format } = props;
  const container = useRef<HTMLDivElement>(null);
  const [hoveredIndex, setHoveredIndex] = useState<number | null>(null);
  const { dark } = useTheme();
  // The theme's colours are painted into the canvas, so a change of the theme redraws it.
  useEffect(() => {
    const element = container.current;
    if (!element) return;
    const options = { ...optionsOf(props, setHoveredIndex), width: element.clientWidth };
    const plot = new uPlot(options, [props.times, ...props.series.map(({ values }) => values)], element);
    const observer = new ResizeObserver(() => plot.setSize({ width: element.clientWidth, height: HEIGHT }));
    observer.observe(element);
    return () => {
      observer.disconnect();
      plot.destroy();
    };
  }, [props, dark]);
  const legendValueOf = ({ values }: Series) =>
    hoveredIndex === null ? values.filter((value) => value !== null).at(-1) : values[hoveredIndex];
  const time = hoveredIndex === null ? undefined : times[hoveredIndex];
  return (
    <figure className="chart">
      <figcaption className="row wrap">
        <strong>{title}</strong>
        <span className="grow muted small">{time && new Date(time * 1000).toLocaleString(ISO_DATE_LOCALE)}</span>
        {series.map((line, index) => {
          const value = legendValueOf(line);
          return (
            <span key={line.label} className="row small">
              <i style={{ background: `var(--${COLOURS[index]})` }} />
              <span className="muted">{line.label}</span>
              {typeof value === "number" ? format(value) : <None />}
            </span>
          );
        })}
      </figcaption>
      <div ref={container} role="img" aria-label={`Graph of ${title}`} style={{ height: HEIGHT }} />
    </figure>
  );
}
