// Messages of the admin API advise shell commands. Where the console can do the same, it names its own button or page instead.

/** @type {[command: string, control: string][]} The first match counts. */
const CONTROLS = [
  ["tenant set .*--limit", '"Change" under the tenant\'s limits'],
  ["tenant set", '"Change plan" or "Change" on the tenant\'s page'],
  ["tenant suspend", '"Suspend" on the tenant\'s page'],
  ["tenant resume", '"Resume" on the tenant\'s page'],
  ["tenant unschedule", '"Cancel change" on the tenant\'s page'],
  ["tenant show", "the tenant's page"],
  ["quota grants", '"Grants" on the tenant\'s page'],
  ["quota grant \\S+ --tenant", '"Grant" on the tenant\'s page'],
  ["key set", '"Edit" beside the key'],
  ["key resume", '"Resume" beside the key'],
  ["key rotate .*--overlap 0s", '"Rotate" beside the key, with an overlap of 0s'],
  ["key rotate", '"Rotate" beside the key'],
  ["key delete", '"Delete" beside the key'],
  ["key list", "the search field"],
  ["revoke --token-from-stdin", '"Find a key by its secret" on the page Tenants'],
  ["upstreams", '"Upstreams" in the overview'],
  ["cluster status", '"Nodes" in the overview'],
  ["history", '"Configuration history" in the overview'],
];

/** A command in backticks, with the verb before it and the node after it, if any. */
const COMMAND = /(\b[Rr]un )?`quorumgate ([^`]+)`(?: against \S+)?/g;

/** @param {string} message */
export const withControls = (message) => message.replace(COMMAND, (original, verb, command, offset) => {
  const control = CONTROLS.find(([pattern]) => new RegExp(`^${pattern}\\b`).test(command))?.[1];
  if (!control) return original;
  if (verb) return `${verb === "Run " ? "Use" : "use"} ${control}`;

  const beginsSentence = /(^|\. )$/.test(message.slice(0, offset));
  return beginsSentence ? control[0].toUpperCase() + control.slice(1) : control;
});
