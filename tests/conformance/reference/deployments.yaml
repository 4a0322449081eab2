- heading: List Deployments
  method: GET
  path: /deployments
  parameters:
    status: string
    app_name: string
    limit: integer
    offset: integer
  response:
    deployments:
      - id: deployment-1
        app_name: web-server
        image: nginx:latest
        replicas: 3
        strategy: blue-green
        status: completed
        created_at: '2025-06-01T12:00:00Z'
        completed_at: '2025-06-01T12:05:00Z'
    total: 10
  live:
    given:
      - Deploy Application
      - Create Deployment
    values:
      # Other examples delete and create web-server, and the filter omits the deployments of an earlier app.
      app_name: world.app_name
      status: pending
    nullable:
      - deployments[].completed_at
    why: not completed yet

- heading: Create Deployment
  method: POST
  path: /deployments
  request:
    app_name: web-server
    image: nginx:latest
    replicas: 3
    strategy:
      type: blue-green
      verification_timeout: 60
    environment:
      ENV_VAR1: value1
      ENV_VAR2: value2
    labels:
      app: web
      environment: production
  response:
    id: deployment-1
    app_name: web-server
    message: Deployment created successfully
  live:
    status: 201
    given:
      - Deploy Application
    required:
      - app_name
    errors:
      - body:
          app_name: no-such-thing
          image: nginx:latest
        status: 404
        code: resource_not_found

- heading: Get Deployment
  method: GET
  path: /deployments/{id}
  response:
    id: deployment-1
    app_name: web-server
    image: nginx:latest
    replicas: 3
    strategy:
      type: blue-green
      verification_timeout: 60
    environment:
      ENV_VAR1: value1
      ENV_VAR2: value2
    labels:
      app: web
      environment: production
    status: completed
    created_at: '2025-06-01T12:00:00Z'
    completed_at: '2025-06-01T12:05:00Z'
  live:
    given:
      - Deploy Application
      - Create Deployment
    variables:
      id: Create Deployment.id
    nullable:
      - completed_at
    why: not completed yet

- heading: Execute Deployment
  method: POST
  path: /deployments/{id}/execute
  response:
    id: deployment-1
    message: Deployment execution started
  live:
    before:
      - method: DELETE
        path: /apps/web-server
    given:
      - Deploy Application
      - Create Deployment
    variables:
      id: Create Deployment.id

- heading: Rollback Deployment
  method: POST
  path: /deployments/{id}/rollback
  response:
    id: deployment-1
    message: Deployment rollback started
  live:
    before:
      - method: DELETE
        path: /apps/web-server
    # Not executed: its replicas fail, so it would soon roll itself back.
    given:
      - Deploy Application
      - Create Deployment
    variables:
      id: Create Deployment.id

- heading: Get Deployment Status
  method: GET
  path: /deployments/{id}/status
  response:
    id: deployment-1
    status: in_progress
    current_step: 2
    total_steps: 5
    current_replicas: 2
    target_replicas: 3
    message: Deploying new containers
  live:
    given:
      - Deploy Application
      - Create Deployment
    variables:
      id: Create Deployment.id
