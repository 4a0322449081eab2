FROM REGISTRY/python:3.11
WORKDIR /app
COPY requirements.txt .
RUN pip install -r requirements.txt && mkdir /media && chown 1000 /media
COPY book book
ENV DJANGO_SETTINGS_MODULE=book.settings PYTHONPATH=/app PYTHONUNBUFFERED=1
LABEL testbed.release=1
USER 1000:1000
EXPOSE 8000
CMD ["gunicorn", "--bind", "0.0.0.0:8000", "django.core.wsgi:get_wsgi_application()"]
