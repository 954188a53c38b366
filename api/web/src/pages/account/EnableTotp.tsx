import { useState } from "react";
import { basaltCommandLine, Fields } from "../../actions";
import { request, type Schema, send } from "../../api";
import { Button, Command, Dialog } from "../../ui";
import { RecoveryCodes, TotpKey } from "../login/totp";

/**
 * The dialog that adds a second factor (TOTP). It asks for the password, then shows the key and asks for a first code,
 * and finally shows the recovery codes.
 */
export function EnableTotp({ onClose }: { onClose: () => void }) {
  const [input, setInput] = useState({ password: "", code: "" });
  const [result, setResult] = useState<Schema<"TotpResult">>();
  const [{ busy, error }, setState] = useState<{ busy?: boolean; error?: unknown }>({});
  // The response to the password has the new key in `totp`. The response to the code has the recovery codes instead.
  const totp = result?.totp;
  const isComplete = result && !totp;
  const submit = async () => {
    if (isComplete) return onClose();
    setState({ busy: true });
    const body = {
      password: input.password,
      ...(totp && { totp_secret: totp.secret, code: input.code.replaceAll(" ", "") }),
    };
    try {
      setResult((await send(request("post", "/1.0/auth/account/totp", {}, body))).data);
      setState({});
    } catch (error) {
      setState({ error });
    }
  };
  const field = totp
    ? { name: "code", label: "Code", help: "The six digits that the app shows." }
    : ({ name: "password", label: "Password", type: "password" } as const);
  const buttons = (
    <>
      {!isComplete && <Button onPress={onClose}>Cancel</Button>}
      <Button submit variant="primary" disabled={busy}>
        {isComplete ? "Done" : "Continue"}
      </Button>
    </>
  );
  return (
    <Dialog
      title="Add a second factor"
      onClose={onClose}
      onSubmit={submit}
      buttons={buttons}
      foot={<Command text={basaltCommandLine(["auth", "user", "enable-totp"])} />}
    >
      {totp && <TotpKey totp={totp} />}
      {isComplete ? (
        <RecoveryCodes codes={result.recovery_codes} />
      ) : (
        <Fields fields={[{ ...field, required: true }]} input={input} onChange={setInput} error={error} />
      )}
    </Dialog>
  );
}
