from django.contrib.auth.models import User

from orbit_lite import ActorContext, actor, workflow


def send_mail(user_id: int, subject: str) -> None:
    user = User.objects.get(pk=user_id)
    user.email_user(subject, f"Hello, {user.username}!")


@actor("Member")
class Member:
    context: ActorContext

    @workflow
    async def welcome(self, user_id: int) -> None:
        await self.context.step("mail", send_mail, user_id, subject="Welcome", retries=5)
