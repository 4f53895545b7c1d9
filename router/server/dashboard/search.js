// The rule of all search fields.

// insideWord matches two characters of one word. A digit after a letter begins a word, and so does a capital after a small letter.
const insideWord = /^(\p{LC}\p{Ll}|\p{Lu}\p{Lu}|\d\d)$/u;

export const searchTerms = (field) => field.value.toLowerCase().split(/\s+/).filter(Boolean);

// hasTerm reports whether a term occurs at the start of a word, so that n2 finds that node, but not the model Qwen2.5.
export function hasTerm(text, term) {
  const lower = text.toLowerCase();
  for (let at = lower.indexOf(term); at >= 0; at = lower.indexOf(term, at + 1)) {
    if (at === 0 || !insideWord.test(text.slice(at - 1, at + 1))) return true;
  }
  return false;
}
