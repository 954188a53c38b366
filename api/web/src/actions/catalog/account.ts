// Actions on the user's own account. Their equivalent `basalt` commands prompt for the passwords and codes on the
// terminal.
//
// `incomplete` returns the reason why the form cannot be submitted yet, `blocked` the reason why the action cannot run,
// and `done` the message after a success. `example` is the data for a test that compares the requests of the action and
// of its command: `input` has the values of the form, and `typed` the answers to the command's prompts.
import { KeyRound, ShieldOff } from "lucide-react";
import { actionsOn, request } from "../define.ts";

const action = actionsOn<object>();

export const changePassword = action({
  label: "Change password",
  icon: KeyRound,
  need: "nothing",
  initial: () => ({ password: "", new_password: "", repeated: "" }),
  fields: () => [
    { name: "password", label: "Current password", type: "password", required: true },
    {
      name: "new_password",
      label: "New password",
      type: "password",
      required: true,
      help: "At least 12 characters. Your other logins will end.",
    },
    { name: "repeated", label: "Repeat the new password", type: "password", required: true },
  ],
  incomplete: (_, { new_password, repeated }) => new_password !== repeated && "The new passwords differ",
  request: (_, { password, new_password }) =>
    request("put", "/1.0/auth/account/password", {}, { password, new_password }),
  command: () => ["auth", "user", "password"],
  done: () => "Changed your password",
  example: {
    target: {},
    typed: "the old password\nthe new password\nthe new password\n",
    input: { password: "the old password", new_password: "the new password", repeated: "the new password" },
  },
});

export const disableTotp = actionsOn<{ totp_required: boolean }>()({
  label: "Remove second factor",
  icon: ShieldOff,
  need: "nothing",
  danger: true,
  blocked: ({ totp_required }) => totp_required && "The server requires a second factor for your account",
  initial: () => ({ password: "", code: "" }),
  fields: () => [
    { name: "password", label: "Password", type: "password", required: true },
    { name: "code", label: "Code", required: true, help: "From your authenticator app, or a recovery code." },
  ],
  request: (_, input) => request("post", "/1.0/auth/account/totp/disable", {}, input),
  command: () => ["auth", "user", "disable-totp"],
  done: () => "Removed your second factor",
  example: {
    target: { totp_required: false },
    typed: "the old password\n123456\n",
    input: { password: "the old password", code: "123456" },
  },
});
