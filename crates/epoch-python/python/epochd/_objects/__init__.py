"""Objects in a bucket or a folder."""
