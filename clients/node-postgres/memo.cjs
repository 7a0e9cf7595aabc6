// Remembers results by SQL text, within a memory limit.

const MAX_ENTRIES = 2048;
const MAX_TOTAL_CHARS = 4 << 20;

/**
 * It starts afresh before it would exceed a limit.
 * @template T
 * @param {(text: string) => T} compute
 * @returns {(text: string) => T}
 */
function remember(compute) {
  const results = new Map();
  let chars = 0;
  return (text) => {
    let result = results.get(text);
    if (result !== undefined || results.has(text)) return result;
    if ((chars += text.length) > MAX_TOTAL_CHARS || results.size >= MAX_ENTRIES) {
      results.clear();
      chars = text.length;
    }
    results.set(text, (result = compute(text)));
    return result;
  };
}

module.exports = { remember };
