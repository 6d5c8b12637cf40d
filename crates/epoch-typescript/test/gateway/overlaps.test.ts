// Tests the guessed intents of overlapping calls. `tests/guesses.txt` covers sequential calls.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Guesses, type Outcome, type Sending } from '../../src/gateway/guesses.js';

/**
 * In each key, `b` begins a call of tool b, and `b:failed` ends it. The value says whether another call of
 * `a` counts as a retry of the first.
 */
const STORIES = {
  'a a:unanswered b': false,
  'a a:unanswered b b:no_effect': true,
  'a b a:unanswered b:written': true,
  'a b a:unanswered b:failed': true,
  'a b a:unanswered b:unanswered b': true,
  'a b a:unanswered b:unanswered b b:replayed': true,
  'a b a:unanswered b:unanswered b b:written': false,
  'a a:unanswered a b b:written a:unanswered': false,
};

for (const [story, isRetry] of Object.entries(STORIES)) {
  test(`after "${story}", an equal call is ${isRetry ? 'a retry' : 'new'}`, () => {
    const guesses = new Guesses();
    const sendings = new Map<unknown, Sending>();
    for (const [tool, outcome] of story.split(' ').map((step) => step.split(':'))) {
      if (outcome) guesses.end(sendings.get(tool) ?? assert.fail(), outcome as Outcome);
      else sendings.set(tool, guesses.begin('server', tool));
    }
    assert.equal(guesses.begin('server', 'a').intent === sendings.get('a')?.intent, isRetry);
  });
}
