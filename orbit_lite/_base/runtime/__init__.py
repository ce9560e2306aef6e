"""Extensions of asyncio: waking a task at once, eager tasks, loop hooks, and all uses of its private names."""
