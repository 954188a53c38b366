// The dialog that applies one action to all selected rows of a table. A target is an object that the action is applied
// to, such as an instance.
import { useEffect, useRef, useState } from "react";
import { hasStatus, refreshQueries } from "../api";
import { Button, Command, count, Dialog, messageOf, notify, Status, Table, type Tone, withoutFalsy } from "../ui";
import { Consequences, useTypedConfirmation } from "./ActionDialog";
import { type Action, commandOf, type Input, initialInputOf, type Target } from "./define";
import { Fields } from "./Fields";
import { execute, type OfferedAction, useAvailability } from "./run";

/**
 * Maximum number of concurrent requests. A browser opens six connections per server, and the page needs some of them.
 */
const MAX_PARALLEL_REQUESTS = 4;
const HTTP_TOO_MANY_REQUESTS = 429;
const RETRY_DELAY_MS = 1000;
const RENDER_INTERVAL_MS = 150;
const MAX_FAILURES_IN_NOTIFICATION = 10;

/** One target and the progress of the action on it. */
interface Row<T> {
  id: string;
  target: T;
  /** The colour of the result, which also encodes the state: `neutral` is waiting, and `warning` is skipped. */
  tone: Tone;
  result: string;
}

/**
 * Runs the action for each row, a few requests at a time. The next request is sent as soon as the server has accepted
 * an earlier one, without waiting for its operation.
 */
async function runAll<T>(action: Action<T>, rows: Row<T>[], input: Input, isStopped: () => boolean) {
  const queue = [...rows];
  const runRow = async (row: Row<T>, onAccepted: () => void): Promise<void> => {
    if (isStopped()) return void Object.assign(row, { result: "Not started" });
    Object.assign(row, { tone: "busy", result: "Running" });
    try {
      await execute(action, row.target, initialInputOf(action, row.target, input), { onOperation: onAccepted });
      Object.assign(row, { tone: "good", result: "Done" });
    } catch (error) {
      const shouldRetry = hasStatus(error, HTTP_TOO_MANY_REQUESTS);
      if (!shouldRetry) return void Object.assign(row, { tone: "bad", result: messageOf(error) });
      Object.assign(row, { tone: "neutral", result: "Waiting" });
      await new Promise((resolve) => setTimeout(resolve, RETRY_DELAY_MS));
      return runRow(row, onAccepted);
    }
  };
  const attempts: Promise<void>[] = [];
  const processQueue = async () => {
    for (let row = queue.shift(); row; row = queue.shift()) {
      const currentRow = row;
      await new Promise<void>((onAccepted) => attempts.push(runRow(currentRow, onAccepted).finally(onAccepted)));
    }
  };
  await Promise.all(Array.from({ length: MAX_PARALLEL_REQUESTS }, processQueue));
  await Promise.all(attempts);
}

/** The state of a bulk run. `eligibleRows` are the rows that are not skipped. */
function useBulk<T extends Target>(action: OfferedAction<T>, targets: T[]) {
  const availability = useAvailability();
  const [[allRows, eligibleRows]] = useState(() => {
    const allRows = targets.map((target, index): Row<T> => {
      const { permitted, shown, blocked } = availability(action, target);
      const skipReason = !permitted ? "No permission" : !shown ? "Does not apply in this state" : blocked;
      return {
        id: String(index),
        target,
        tone: skipReason ? "warning" : "neutral",
        result: skipReason ? `Skipped: ${skipReason}` : "Waiting",
      };
    });
    const eligibleRows = allRows.filter((row) => row.tone === "neutral");
    return [[...eligibleRows, ...allRows.filter((row) => row.tone !== "neutral")], eligibleRows] as const;
  });
  const [rows, setRows] = useState(allRows);
  const [phase, setPhase] = useState<"ready" | "running" | "ended">("ready");
  // `stopped`: the user has skipped the remaining rows. `closed`: the dialog is closed, but the run continues.
  const flags = useRef({ stopped: false, closed: false }).current;
  useEffect(
    () => () => {
      flags.closed = true;
    },
    [flags],
  );
  const run = async (input: Input) => {
    setPhase("running");
    // `runAll` mutates the rows. Rendering at a fixed interval keeps the cost independent of the number of updates.
    const timer = setInterval(() => setRows([...allRows]), RENDER_INTERVAL_MS);
    await runAll(action, eligibleRows, input, () => flags.stopped);
    clearInterval(timer);
    setRows([...allRows].sort((a, b) => Number(b.tone === "bad") - Number(a.tone === "bad")));
    setPhase("ended");
    refreshQueries();
    const failures = eligibleRows.filter((row) => row.tone === "bad").map((row) => `${row.target.name}: ${row.result}`);
    const failureText = failures.slice(0, MAX_FAILURES_IN_NOTIFICATION).join("\n");
    if (flags.closed) notify(`${action.label}: ${summarize(eligibleRows)}`, failureText);
  };
  return {
    rows,
    eligibleRows,
    phase,
    run,
    stop: () => {
      flags.stopped = true;
    },
  };
}

function summarize<T>(rows: Row<T>[]): string {
  const [doneCount = 0, failedCount] = ["good", "bad"].map((tone) => rows.filter((row) => row.tone === tone).length);
  return `${count(doneCount)} of ${count(rows.length)} done${failedCount ? `, ${count(failedCount)} failed` : ""}`;
}

/** Applies one action to many targets, with a result for each. */
export function BulkDialog<T extends Target>({
  action,
  targets,
  onClose,
}: {
  action: OfferedAction<T>;
  targets: T[];
  onClose: () => void;
}) {
  const { rows, eligibleRows, phase, run, stop } = useBulk(action, targets);
  // Only the fields that the user changes apply to all targets. The others keep each target's initial value.
  const [changes, setChanges] = useState<Input>({});
  const inputFor = (target: T) => initialInputOf(action, target, changes);
  const firstTarget = eligibleRows[0]?.target;
  const confirmations = withoutFalsy(eligibleRows.map(({ target }) => action.confirm?.(target, inputFor(target))));
  // Show the warning text of the first target, with the data that would be `lost` on any of the targets.
  const confirmation = confirmations[0] && {
    ...confirmations[0],
    lost: [...new Set(confirmations.flatMap(({ lost }) => lost ?? []))],
  };
  // If any target requires a typed confirmation, the user must type the action and the count, such as "delete 3".
  const typedConfirmation = useTypedConfirmation(
    confirmations.some((confirmation) => confirmation.typed) && `${action.label.toLowerCase()} ${eligibleRows.length}`,
  );
  const availability = useAvailability();
  const disabledReason = firstTarget
    ? (availability(action, firstTarget).blocked ?? typedConfirmation.disabledReason)
    : "It applies to none of these";
  const changeInput = (input: Input) => {
    const initialInput = firstTarget && initialInputOf(action, firstTarget);
    setChanges(Object.fromEntries(Object.entries(input).filter(([name, value]) => value !== initialInput?.[name])));
  };
  const buttons = (
    <>
      {phase !== "ready" && (
        <span className="grow" role="status">
          {summarize(eligibleRows)}
        </span>
      )}
      {phase === "running" && <Button onPress={stop}>Skip the rest</Button>}
      <Button onPress={onClose}>{{ ready: "Cancel", running: "Continue in background", ended: "Close" }[phase]}</Button>
      {phase === "ready" && (
        <Button submit variant={action.danger ? "danger" : "primary"} disabled={disabledReason}>
          {action.label}
        </Button>
      )}
    </>
  );
  const commands =
    phase === "ready" && eligibleRows.map(({ target }) => commandOf(action, target, inputFor(target))).join("\n");
  return (
    <Dialog
      title={`${action.label}: ${count(eligibleRows.length)} of ${count(targets.length)} selected`}
      wide
      onClose={onClose}
      buttons={buttons}
      onSubmit={() => phase === "ready" && !disabledReason && run(changes)}
      foot={commands && <Command text={commands} />}
    >
      {phase === "ready" && firstTarget && (
        <>
          <Consequences confirmation={confirmation} />
          <Fields
            fields={action.fields?.(firstTarget, inputFor(firstTarget)) ?? []}
            input={inputFor(firstTarget)}
            onChange={changeInput}
          />
          {typedConfirmation.field}
        </>
      )}
      <Table
        id="bulk"
        label="results"
        rows={rows}
        rowKey={(row) => row.id}
        filter={false}
        columns={[
          { title: "Name", cell: ({ target }) => target.name },
          targets.some(({ project }) => project !== targets[0]?.project) && {
            title: "Project",
            cell: ({ target }) => target.project,
          },
          { title: "Result", width: 200, wrap: true, cell: (row) => <Status tone={row.tone}>{row.result}</Status> },
        ]}
      />
    </Dialog>
  );
}
