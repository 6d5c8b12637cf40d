import js from '@eslint/js';
import { defineConfig } from 'eslint/config';
import ts from 'typescript-eslint';

const nodeTest = { from: 'package', package: 'node:test', name: ['test', 'describe', 'it', 'suite'] };

export default defineConfig({ ignores: ['dist'] }, js.configs.recommended, {
  files: ['**/*.ts', 'test/bench-worker.js'],
  extends: [ts.configs.strictTypeChecked],
  languageOptions: { parserOptions: { projectService: true } },
  rules: {
    '@typescript-eslint/no-confusing-void-expression': ['error', { ignoreArrowShorthand: true }],
    '@typescript-eslint/no-floating-promises': ['error', { allowForKnownSafeCalls: [nodeTest] }],
    '@typescript-eslint/no-unused-vars': ['error', { ignoreUsingDeclarations: true }],
    '@typescript-eslint/restrict-template-expressions': ['error', { allowNumber: true }],
  },
});
