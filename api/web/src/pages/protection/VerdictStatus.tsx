import type { Schema } from "../../api";
import { capitalize, None, Status, Text, type Tone } from "../../ui";

type Verdict = Schema<"Verdict">;

const TONES: Record<Verdict["level"], Tone> = {
  off: "neutral",
  good: "good",
  unknown: "warning",
  warning: "warning",
  bad: "bad",
};

/** A verdict of the server. With `explained`, its reason is shown beside it, and not only as a tooltip. */
export function VerdictStatus({ verdict, explained = false }: { verdict: Verdict; explained?: boolean }) {
  const { level, summary } = verdict;
  const reason = capitalize(verdict.reason);
  return (
    <>
      {level === "off" ? (
        <None>{summary}</None>
      ) : (
        <Status tone={TONES[level]} title={explained ? undefined : reason}>
          {summary}
        </Status>
      )}
      {explained && reason && (
        <div className="muted small">
          <Text>{reason}</Text>
        </div>
      )}
    </>
  );
}
