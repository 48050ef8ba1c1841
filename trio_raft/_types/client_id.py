"""The id that all clients use.  Kept out of ``messages``, so that the command line checks ids without loading attrs."""

CLIENT_ID = "client"
