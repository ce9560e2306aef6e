from django.contrib.auth.models import User
from django.db import transaction
from django.http import HttpRequest, JsonResponse
from django.urls import path
from django.views.decorators.http import require_POST

from signup.tasks import welcome


@require_POST
@transaction.atomic
def sign_up(request: HttpRequest) -> JsonResponse:
    user, is_new = User.objects.get_or_create(username=request.POST["name"], defaults={"email": request.POST["email"]})
    if is_new:
        welcome.enqueue(user.pk)  # it is committed together with the user
    return JsonResponse({"id": user.pk}, status=201 if is_new else 200)


urlpatterns = [path("users", sign_up)]
