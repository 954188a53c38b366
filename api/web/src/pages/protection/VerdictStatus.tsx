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

/**
 * Shows a verdict, the server's assessment of an instance's protection or of a backup target. With `explained`, the
 * reason is shown as text instead of a tooltip.
 */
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
