"""Keeps a crawl's progress in its scope's record, so that the next holder resumes it."""

import epochd

with epochd.connect() as client, client.grant("crawls/acme") as g:
    done = int(g.get_record().text or 0)  # where the last holder stopped
    for page in range(done + 1, 4):
        print("crawling page", page)
        g.put_record(str(page), ttl="7d")
