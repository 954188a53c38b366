import { useEffect, useEffectEvent, useState } from "react";
import { fieldNamedInError } from "../../actions";
import { request, type Schema, send } from "../../api";

import { Button, ErrorNotice, Form, messageOf, TextField } from "../../ui";
import { RecoveryCodes, TotpKey } from "./totp";

interface Props {
  mode: "password" | "link" | "invitation";
  /** The secret of a login link or an invitation link. */
  link?: string;
  /** The initial value of the user name field. */
  user: string;
  /** Submits the form at once, without a click. */
  automatic?: boolean;
  /**
   * Called after a successful login with the "proof", the secret that later requests must send in addition to the
   * cookie.
   */
  onProof: (proof: string) => unknown;
}

/**
 * The form for all steps of a login. The server names the next step, and each request repeats the values of the earlier
 * steps.
 */
export function LoginForm({ mode, link = "", user, automatic, onProof }: Props) {
  const [input, setInput] = useState({ name: user, password: "", repeated: "", code: "" });
  // The server's last response, if it asks for a TOTP code or has recovery codes to show. Its `totp` is set if the user
  // must first enrol a new second factor.
  const [step, setStep] = useState<Schema<"LoginResult">>();
  const [{ busy, error }, setState] = useState<{ busy?: boolean; error?: unknown }>({});
  const submit = async () => {
    const { name, password, repeated, code } = input;
    if (busy) return;
    if (mode === "invitation" && password !== repeated) return setState({ error: "repeated: the passwords differ" });
    const credentials = { password: { name, password }, link: { link }, invitation: { link, password } }[mode];
    const body = {
      ...credentials,
      ...(step && { code: code.replaceAll(" ", "") }),
      ...(step?.totp && { totp_secret: step.totp.secret }),
    };
    setState({ busy: true });
    try {
      const { data } = await send(request("post", "/1.0/auth/logins", {}, body));
      if (data.next || data.recovery_codes.length > 0) setStep(data);
      else await onProof(data.proof);
      setState({});
    } catch (error) {
      setState({ error });
    }
  };
  const submitIfAutomatic = useEffectEvent(() => automatic && submit());
  useEffect(() => void submitIfAutomatic(), []);
  if (step?.proof) {
    return (
      <Form onSubmit={() => onProof(step.proof)}>
        <RecoveryCodes codes={step.recovery_codes} />
        <Button submit variant="primary">
          Continue
        </Button>
      </Form>
    );
  }
  const failedField = fieldNamedInError(error, step ? ["code"] : ["password", "repeated"]);
  const fieldProps = (name: keyof typeof input) => ({
    required: true,
    value: input[name],
    onChange: (value: string) => setInput({ ...input, [name]: value }),
    error: failedField === name ? messageOf(error).replace(`${name}: `, "") : undefined,
  });
  return (
    <Form onSubmit={submit}>
      {!step && mode === "password" && (
        <>
          <TextField {...fieldProps("name")} label="User name" autoComplete="username" autoFocus={!user} />
          <TextField
            {...fieldProps("password")}
            label="Password"
            type="password"
            autoComplete="current-password"
            autoFocus={Boolean(user)}
          />
        </>
      )}
      {!step && mode === "invitation" && (
        <>
          <TextField
            {...fieldProps("password")}
            label="New password"
            type="password"
            autoComplete="new-password"
            help="At least 12 characters."
            autoFocus
          />
          <TextField
            {...fieldProps("repeated")}
            label="Repeat the password"
            type="password"
            autoComplete="new-password"
          />
        </>
      )}
      {step?.totp && <TotpKey totp={step.totp} />}
      {step && (
        <TextField
          {...fieldProps("code")}
          label="Code"
          autoComplete="one-time-code"
          autoFocus
          help={`Six digits from your authenticator app${step.totp ? "" : ", or a recovery code"}.`}
        />
      )}
      {!failedField && <ErrorNotice error={error} />}
      <Button submit variant="primary" disabled={busy} autoFocus={mode === "link"}>
        Log in
      </Button>
    </Form>
  );
}
