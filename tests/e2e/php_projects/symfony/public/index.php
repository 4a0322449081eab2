<?php
(require __DIR__ . '/../src/Kernel.php')->handle(Symfony\Component\HttpFoundation\Request::createFromGlobals())->send();
