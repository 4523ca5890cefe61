# One node of a kingbus cluster. Mount its configuration at /etc/kingbus/kingbus.yaml, with
# `data-dir: /var/lib/kingbus`, and a volume there. Only `recover undo` and `source rejoin` write
# elsewhere, to /tmp, so the root file system can be read-only.
# docs/operating/compose.md and kubernetes.md show how to run it.
FROM python:3.14-slim AS build
WORKDIR /src
COPY pyproject.toml setup.py conf/constraints.txt README.md LICENSE ./
COPY kingbus ./kingbus
# Without build isolation, which would fetch a setuptools that is not pinned.
RUN python -m venv /opt/kingbus \
    && /opt/kingbus/bin/pip install --no-cache-dir --constraint constraints.txt setuptools \
    && /opt/kingbus/bin/pip install --no-cache-dir --constraint constraints.txt --no-build-isolation '.[azure,gcs]'

FROM python:3.14-slim
RUN groupadd --system --gid 999 kingbus \
    && useradd --system --uid 999 --gid kingbus --home-dir /var/lib/kingbus --no-create-home kingbus \
    && install --directory --owner=kingbus --group=kingbus --mode=0700 /var/lib/kingbus \
    && install --directory --mode=0755 /etc/kingbus
COPY --from=build /opt/kingbus /opt/kingbus
ENV PATH=/opt/kingbus/bin:$PATH PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1
# By number, so that Kubernetes can see that it is not root.
USER 999:999
VOLUME /var/lib/kingbus
# On disk, since the rows of an undo may not fit into memory.
VOLUME ["/tmp"]
# Admin API, metrics and health, replicas, peers.
EXPOSE 9595 2728 3390 9590
STOPSIGNAL SIGTERM
# Asks for /health at the file's metrics-addr, or else at the default address.
HEALTHCHECK --interval=15s --timeout=5s --start-period=60s \
    CMD ["python", "-m", "kingbus.cli.health_probe", "/etc/kingbus/kingbus.yaml", "127.0.0.1:2728"]
ENTRYPOINT ["kingbus"]
CMD ["run", "--config", "/etc/kingbus/kingbus.yaml"]
