import js from '@eslint/js';
import ts from 'typescript-eslint';

export default ts.config(
  { ignores: ['**/bin', '**/dist', 'user'] },
  js.configs.recommended,
  { files: ['src/**/*.ts'], extends: [ts.configs.strictTypeChecked], languageOptions: { parserOptions: { projectService: true } } },
  {
    files: ['**/*.mjs', '**/*.js'],
    languageOptions: {
      globals: Object.fromEntries([
        'addEventListener', 'AbortController', 'AbortSignal', 'console', 'crypto', 'fetch', 'process', 'Response', 'setTimeout', 'TextEncoder',
        'URL',
      ].map((name) => [name, 'readonly'])),
    },
    rules: { 'no-unused-vars': ['error', { argsIgnorePattern: '^_' }] },
  },
  // browsers define more names, and tsc checks them
  { files: ['dashboard/*.js'], rules: { 'no-undef': 'off' } },
);
