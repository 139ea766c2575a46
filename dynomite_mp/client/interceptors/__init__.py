"""The interceptors that come with the client, a module for each concern; `client.calls` says how one is written."""
