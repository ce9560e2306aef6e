from django.contrib.auth.models import User
from django.tasks import task


@task
def welcome(user_id: int) -> None:
    user = User.objects.get(pk=user_id)
    user.email_user("Welcome", f"Hello, {user.username}!")
