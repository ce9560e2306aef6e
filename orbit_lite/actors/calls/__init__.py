"""The path of a call: from dispatch, through the mailbox of its actor, to the method."""
