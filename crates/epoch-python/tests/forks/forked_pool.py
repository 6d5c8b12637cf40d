"""Runs each job that stdin names in one of two children. The argument is the start method."""

import multiprocessing
import sys
import traceback

import forked_app

if __name__ == "__main__":
    multiprocessing.set_forkserver_preload(["forked_app"])
    pool = multiprocessing.get_context(sys.argv[1]).Pool(2)
    for line in sys.stdin:
        pool.apply_async(forked_app.job, [line.strip()], error_callback=traceback.print_exception)
    pool.close()
    pool.join()
