// Keeps the searches and the explorer's form across a reload, in this tab's session storage.

const fields = document.querySelectorAll("[type=search], #explorer [name]");
const storageKey = (field) => `kvcluster-draft ${field.name || field.ariaLabel}`;

export function keepDrafts() {
  for (const field of fields) {
    const value = sessionStorage.getItem(storageKey(field)) ?? "";
    if (field.name === "group" && value) field.add(new Option("", value)); // the models are not known yet
    field.value = value;
  }
  addEventListener("pagehide", () => fields.forEach(save));
}

function save(field) {
  try {
    sessionStorage.setItem(storageKey(field), field.value);
  } catch {
    sessionStorage.removeItem(storageKey(field)); // the prompt exceeds the quota, and an older one must not take its place
  }
}
