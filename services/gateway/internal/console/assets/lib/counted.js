// The dialog of a bulk action, which affects only the messages that its button counts.

import { post } from "./api.js";
import { openDialog } from "./dialog.js";
import { h, update } from "./dom.js";
import { number, plural } from "./format.js";
import { notice } from "./ui.js";

/**
 * Opens a dialog that counts with a dry run, and sends the snapshot of that count with the action. It counts again when one
 * of its fields changes. If the dry run fails, as on a remote broker, the dialog shows no count and warns instead.
 *
 * @param {object} action
 * @param {string} action.title
 * @param {unknown} action.content
 * @param {string} action.verb the first word of the button
 * @param {string} [action.noun] what the action affects, in the singular
 * @param {string} [action.style]
 * @param {string} action.path
 * @param {(values: Record<string, FormDataEntryValue>) => object} action.request returns the body for the values of the fields
 * @param {(reply: any) => number} action.countOf returns the count in the reply to a dry run
 * @param {(reply: any, counted?: number) => string} action.report returns the text of the toast
 */
export function openCountedDialog({ title, content, verb, noun = "message", style, path, request, countOf, report }) {
  const summary = h("div", { role: "status" });
  /** @type {object} */
  let body;
  /** @type {number | undefined} */
  let counted;
  /** @type {AbortController} */
  let counting;
  const submit = async () => report(await post(path, body), counted);
  const { dialog, confirmButton } = openDialog({
    title,
    content: [content, summary],
    confirm: verb,
    style,
    submit,
    wide: false,
  });
  /** @type {(text: string, isEnabled: boolean, explanation: unknown) => void} */
  const show = (text, isEnabled, explanation) => {
    update(confirmButton, text);
    confirmButton.disabled = !isEnabled;
    update(summary, explanation);
  };
  async function count() {
    counting?.abort();
    counting = new AbortController();
    const { signal } = counting;
    const selection = request(Object.fromEntries(new FormData(confirmButton.form)));
    show(verb, false, notice("neutral", `Counting the ${noun}s…`));
    const reply = await post(path, { ...selection, dry_run: true }, signal).catch((error) => ({ error }));
    if (signal.aborted) return;
    body = { ...selection, snapshot: reply.snapshot };
    counted = reply.snapshot ? countOf(reply) : undefined;
    if (counted !== undefined) {
      show(
        `${verb} ${plural(counted, noun)}`,
        counted > 0,
        notice("info", `${plural(counted, noun)} counted`, `Later ${noun}s are not affected.`),
      );
    } else {
      show(
        `${verb} all ${noun}s`,
        true,
        notice(
          "warn",
          `This also affects ${noun}s that arrive before you confirm`,
          `No exact count is possible: ${reply.error?.message ?? "the mesh returned none"}`,
        ),
      );
    }
  }
  dialog.addEventListener("change", count);
  dialog.addEventListener("close", () => counting.abort());
  count();
}

/**
 * Returns the text of a toast, such as "Purged 8 messages; 2 had changed state since the count".
 * @param {string} done
 * @param {number} affected
 * @param {number} [counted]
 */
export const reportAffected = (done, affected, counted = 0) =>
  `${done} ${plural(affected, "message")}${counted > affected ? `; ${number(counted - affected)} had changed state since the count` : ""}`;
