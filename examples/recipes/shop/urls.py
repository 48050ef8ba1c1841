"""The pages."""

from django.contrib.auth.models import User
from django.http import Http404, HttpRequest, JsonResponse
from django.template.loader import render_to_string
from django.urls import path
from django.views.decorators.http import require_POST

from shop.glue import flags, store
from shop.jobs import Mail
from trio_raft.sync import InvalidArgument

DEFAULTS = {"dark": False, "banner": True}


def show_flags(_: HttpRequest) -> JsonResponse:
    return JsonResponse({"flags": DEFAULTS | dict(flags()), "is_current": flags().is_current})


@require_POST
def sign_up(request: HttpRequest) -> JsonResponse:
    user, _ = User.objects.get_or_create(username=request.POST["email"], email=request.POST["email"])
    mail = Mail(user.pk, render_to_string("welcome.txt", {"user": user}))
    return JsonResponse({"job": store.push("mail", mail)}, status=202)  # The row is committed by now.


def show_job(_: HttpRequest, job_id: str) -> JsonResponse:
    try:
        job = store.get_job(job_id)
    except InvalidArgument:
        raise Http404 from None
    return JsonResponse({"state": job.state, "attempts": job.attempts} if job else {"state": "done"})


urlpatterns = [path("flags", show_flags), path("sign-up", sign_up), path("jobs/<job_id>", show_job)]
