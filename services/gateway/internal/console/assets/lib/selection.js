// The checked dead letters. They stay checked on other pages of the list, and while the user opens one.

/** @typedef {{message_id: string, queue: string, skipped?: boolean}} DeadLetter */
/** @typedef {Record<string, string | string[]>} Selector */

/**
 * Returns the element of `message_ids` that selects one dead letter. The subscribers of a topic get copies with the
 * same ID, and only their queues have names without a leading slash.
 * @param {DeadLetter} letter
 * @returns {string}
 */
const idOf = ({ message_id: id, queue }) => (queue.startsWith("/") ? id : `${id}@${queue}`);

class Selection {
  /** @type {Map<string, DeadLetter>} */
  #letters = new Map();

  /** @returns {number} */
  get size() {
    return this.#letters.size;
  }

  /** @returns {DeadLetter[]} */
  get letters() {
    return [...this.#letters.values()];
  }

  /**
   * @param {DeadLetter} letter
   * @returns {boolean}
   */
  has(letter) {
    return this.#letters.has(idOf(letter));
  }

  /** @param {DeadLetter} letter */
  toggle(letter) {
    if (!this.#letters.delete(idOf(letter))) this.#letters.set(idOf(letter), letter);
  }

  clear() {
    this.#letters.clear();
  }

  /**
   * Returns a selector for exactly the checked dead letters, or the list's selector if none is checked.
   * @param {Selector} selector
   * @returns {Selector}
   */
  narrow(selector) {
    const { letters } = this;
    if (letters.length === 0) return selector;
    const { queue } = letters[0];
    if (letters.some((l) => l.queue !== queue)) return { message_ids: letters.map(idOf) };
    return { queue, message_ids: letters.map((l) => l.message_id) };
  }
}

let current = { list: "", selection: new Selection() };

/**
 * Returns the selection in the list that a selector describes. It forgets the selection in any other list.
 * @param {Selector} selector
 * @returns {Selection}
 */
export function selectionFor(selector) {
  const list = JSON.stringify(selector);
  if (list !== current.list) current = { list, selection: new Selection() };
  return current.selection;
}
