// ESLint's recommended rules. CommonJS, so that NODE_PATH can locate the packages in target/.
const js = require("@eslint/js");
const globals = require("globals");

module.exports = [
  js.configs.recommended,
  { rules: { eqeqeq: "error", "no-var": "error", "prefer-const": "error" } },
  { files: ["src/web/**"], languageOptions: { globals: globals.browser } },
  { ignores: ["src/web/**"], languageOptions: { globals: globals.node } },
];
