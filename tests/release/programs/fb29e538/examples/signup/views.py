from functools import partial

from django.contrib.auth.models import User
from django.db import transaction
from django.http import HttpRequest, JsonResponse
from django.urls import path
from django.views.decorators.http import require_POST

from orbit_lite import BlockingClient
from signup.tasks import Member

orbit = BlockingClient()


@require_POST
@transaction.atomic
def sign_up(request: HttpRequest) -> JsonResponse:
    user, is_new = User.objects.get_or_create(username=request.POST["name"], defaults={"email": request.POST["email"]})
    # Before the commit, the task would not find its user. With the id, a repeated request starts no second run.
    transaction.on_commit(partial(orbit.launch, orbit.actor(Member, user.pk).welcome, user.pk, id="welcome"))
    return JsonResponse({"id": user.pk}, status=201 if is_new else 200)


urlpatterns = [path("users", sign_up)]
