FROM python:3.15-slim
COPY sdk/python /sdk
RUN pip install --no-cache-dir /sdk
WORKDIR /app
COPY examples/tutorial/python/wordcount.py .
USER 10001:10001
ENTRYPOINT ["waybill-worker", "wordcount:app"]
