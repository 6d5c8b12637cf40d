import assert from 'node:assert/strict';
import { test } from 'node:test';
import { type Sending, type Outcome, UnansweredIntents } from '../../src/gateway/intents.js';

/** `b` begins a call of the tool b, and `b:read` ends it. The value says whether a further `a` retries the first. */
const STORIES = {
  'a a:unanswered': true,
  'a a:unanswered a a:refused': true,
  'a a:unanswered a a:replayed': false,
  'a a:unanswered b b:written': false,
  'a a:unanswered b b:failed': false,
  'a a:unanswered b b:unanswered': false,
  'a a:unanswered b': false,
  'a a:unanswered b b:read c c:refused d d:replayed': true,
  'a b a:unanswered b:written': true,
  'a b a:unanswered b:unanswered b': true,
  'a b a:unanswered b:unanswered b b:replayed': true,
  'a b a:unanswered b:unanswered b b:written': false,
  'a a:unanswered b b:unanswered b b:read': true,
  'a a:unanswered b b:unanswered b b:replayed': false,
  'a a:unanswered b b:unanswered b b:refused': false,
  'a a:unanswered a b b:written a:unanswered': false,
};

for (const [story, isRetry] of Object.entries(STORIES)) {
  test(`after "${story}", an equal call is ${isRetry ? 'a retry' : 'new'}`, () => {
    const server = {};
    const intents = new UnansweredIntents();
    const attempts = new Map<unknown, Sending>();
    for (const [tool, outcome] of story.split(' ').map((step) => step.split(':'))) {
      if (outcome) intents.end(attempts.get(tool) ?? assert.fail(), outcome as Outcome);
      else attempts.set(tool, intents.begin(server, tool));
    }
    assert.equal(intents.begin(server, 'a').intent.id === attempts.get('a')?.intent.id, isRetry);
  });
}
