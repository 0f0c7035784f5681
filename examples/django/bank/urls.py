from django.http import HttpResponse
from django.urls import path
from django.views.decorators.http import require_POST

from . import tasks


@require_POST
def collect(request, account):
    tasks.collect.delay(account)
    return HttpResponse(status=202)


urlpatterns = [path("accounts/<int:account>/collect", collect)]
