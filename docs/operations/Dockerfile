# Build it in the main folder: docker build -f docs/operations/Dockerfile -t orbit-lite .
FROM python:3.15-alpine AS build
WORKDIR /src
COPY pyproject.toml hatch_build.py README.md LICENSE ./
COPY orbit_lite orbit_lite
COPY gen gen
COPY schema schema
RUN python -m venv /opt/orbit && /opt/orbit/bin/pip install --no-cache-dir ".[postgres]"

FROM python:3.15-alpine
# The founder of a cluster signs certificates with openssl. Any version does.
# hadolint ignore=DL3018
RUN apk add --no-cache openssl \
    && adduser -S -D -u 10001 -h /var/lib/orbit orbit
COPY --from=build /opt/orbit /opt/orbit
ENV PATH=/opt/orbit/bin:$PATH \
    ORBIT_BIND=0.0.0.0 \
    ORBIT_DATA_DIR=/var/lib/orbit/node
# The node's data must outlive its container.
VOLUME /var/lib/orbit
USER 10001
# Put your modules of actors here.
WORKDIR /actors
EXPOSE 50051 8080
HEALTHCHECK CMD ["orbit-lite", "health"]
ENTRYPOINT ["orbit-lite"]
CMD ["serve"]
