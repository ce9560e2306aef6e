"""What a node runs besides a plain `ActorSystem`, and what needs the inside of that system."""
